! Shallow water on the sea of the Earth: an example of an MPI kernel in Fortran on dc's library. It does what shallow.c does:
!
!     dcrun -n 4 --domain MASK --merge grid:h.npy ./shallow [steady] [HOURS]
program shallow
    use, intrinsic :: iso_fortran_env, only: error_unit
    use mpi_f08
    use dcspool
    use halo
    use scheme
    implicit none

    real(real64), parameter :: stages(3) = [1/3.0_real64, 1/2.0_real64, 1.0_real64]
    type(grid_type) :: grid
    type(block_type), allocatable, target :: blocks(:)
    logical :: steady, is_due
    real(real64) :: hours, seconds
    integer(int64) :: step, steps
    integer :: nx, ny, i, stage

    call MPI_Init()
    call read_arguments(steady, hours)
    if (check(dc_grid(nx, ny)) == 0) call fail('there is no domain: use dcrun --domain MASK')
    grid = make_grid(nx, ny)
    steps = ceiling(hours*3600/longest_step(grid), int64)
    seconds = hours*3600/steps

    ! Each subtask of this rank is a block, with a checkpoint and a result of its own.
    allocate (blocks(0:dc_subtasks() - 1))
    do i = 0, size(blocks) - 1
        call select_subtask(i)
        call make_block(blocks(i))
    end do
    call find_neighbours(grid, blocks)
    call exchange(blocks)
    step = 0
    do i = 0, size(blocks) - 1
        blocks(i)%sea = blocks(i)%state(:, :, 1) > 0
        call start_from(steady, grid, blocks(i))
        call select_subtask(i)
        if (check(dc_restore([dc_region(1, blocks(i)%state)], step)) == 0) step = 0
    end do

    do while (step < steps)
        do i = 0, size(blocks) - 1
            blocks(i)%start = blocks(i)%state
        end do
        do stage = 1, 3
            call exchange(blocks)
            do i = 0, size(blocks) - 1
                call advance(grid, blocks(i), stages(stage)*seconds)
            end do
        end do
        step = step + 1

        ! All ranks save the same step, as a restart needs it, at the pace of the one that writes longest.
        is_due = dc_checkpoint_due() > 0
        call MPI_Allreduce(MPI_IN_PLACE, is_due, 1, MPI_LOGICAL, MPI_LAND, MPI_COMM_WORLD)
        do i = 0, size(blocks) - 1
            call select_subtask(i)
            if (is_due) call save(blocks(i))
            if (dc_progress(dc_cells()*step/steps) < 0) call fail(dc_error())
        end do
    end do

    do i = 0, size(blocks) - 1
        call select_subtask(i)
        associate (b => blocks(i))
            if (dc_result(b%state(1:b%columns, 1:b%rows, 1), layout=dc_whole_block) < 0) call fail(dc_error())
        end associate
    end do
    call free_neighbours()
    call MPI_Finalize()

contains

    subroutine fail(what)
        character(*), intent(in) :: what
        write (error_unit, '(2a)') 'shallow: ', what
        call MPI_Abort(MPI_COMM_WORLD, 1)
    end subroutine

    ! What dc's library returned, unless it is an error.
    integer function check(status)
        integer, intent(in) :: status
        if (status < 0) call fail(dc_error())
        check = status
    end function

    subroutine select_subtask(i)
        integer, intent(in) :: i
        if (dc_select(i) < 0) call fail(dc_error())
    end subroutine

    subroutine read_arguments(steady, hours)
        logical, intent(out) :: steady
        real(real64), intent(out) :: hours
        character(20) :: word
        integer :: next, status
        call get_command_argument(1, word)
        steady = word == 'steady'
        next = merge(2, 1, steady)
        hours = 24
        status = 0
        call get_command_argument(next, word)
        if (word /= '') read (word, *, iostat=status) hours
        if (status /= 0 .or. .not. (hours > 0 .and. hours < 1e6) .or. command_argument_count() > next) &
            call fail('usage: shallow [steady] [HOURS]')
    end subroutine

    ! The selected subtask's block. The state is the mask for now, so that the first exchange brings the neighbours'.
    subroutine make_block(b)
        type(block_type), intent(out) :: b
        logical, allocatable :: mask(:, :)
        integer :: y
        if (check(dc_block(b%corners)) == 0) call fail('there is no domain: use dcrun --domain MASK')
        b%columns = b%corners(3) - b%corners(1)
        b%rows = b%corners(4) - b%corners(2)
        allocate (mask(b%columns, b%rows), b%sea(0:b%columns + 1, 0:b%rows + 1))
        allocate (b%state(0:b%columns + 1, 0:b%rows + 1, fields), source=0.0_real64)
        allocate (b%start, b%next, mold=b%state)
        if (dc_mask(mask) < 0) call fail(dc_error())
        do y = 1, b%rows
            if (is_between_walls(grid, b%corners(2) + y - 1)) &
                b%state(1:b%columns, y, 1) = merge(1.0_real64, 0.0_real64, mask(:, y))
        end do
    end subroutine

    subroutine save(b)
        type(block_type), intent(in), target :: b
        if (dc_checkpoint(step, [dc_region(1, b%state)]) < 0) &
            write (error_unit, '(a, i0, 2a)') 'shallow: no checkpoint at step ', step, ': ', dc_error()
    end subroutine
end program
