! Shallow water on the sea of the Earth: an example of an MPI kernel in Fortran on dc's library. It does what shallow.c does:
!
!     dcrun -n 4 --domain MASK --merge grid:h.npy ./shallow [steady] [HOURS]
program shallow
    use, intrinsic :: iso_fortran_env, only: error_unit
    use mpi_f08
    use dcspool
    use dcarrays
    use scheme
    implicit none

    real(real64), parameter :: stages(3) = [1/3.0_real64, 1/2.0_real64, 1.0_real64]
    type(grid_type) :: grid
    type(block_type) :: b
    logical :: steady
    real(real64) :: hours, seconds
    integer(int64) :: step, steps
    integer :: x0, x1, y0, y1, nx, ny, stage

    call MPI_Init()
    call read_arguments(steady, hours)
    call dc_start(MPI_COMM_WORLD, 1, dc_periodic_x)
    call dc_bounds(x0, x1, y0, y1, nx, ny)
    grid = make_grid(nx, ny)
    steps = ceiling(hours*3600/longest_step(grid), int64)
    seconds = hours*3600/steps

    call make_block()
    call start_from(steady, grid, b)
    call dc_array('huv', b%state)
    do step = dc_state('huv') + 1, steps
        b%start = b%state
        do stage = 1, 3
            call advance(grid, b, stages(stage)*seconds)
            call dc_array('huv', b%state) ! A stage leaves the state in other memory.
            call dc_exchange('huv')
        end do
        call dc_step(step, steps)
    end do
    call dc_array('h', b%state(:, :, 1))
    call dc_finish('h')
    call MPI_Finalize()

contains

    subroutine fail(what)
        character(*), intent(in) :: what
        write (error_unit, '(2a)') 'shallow: ', what
        call MPI_Abort(MPI_COMM_WORLD, 1)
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

    subroutine make_block()
        integer :: row
        b%corners = [x0 - 1, y0 - 1, x1, y1]
        b%columns = x1 - x0 + 1
        b%rows = y1 - y0 + 1
        allocate (b%sea(0:b%columns + 1, 0:b%rows + 1), b%state(0:b%columns + 1, 0:b%rows + 1, fields))
        allocate (b%start, b%next, mold=b%state)
        call dc_array_mask(b%sea)
        do row = max(y0 - 1, 1), min(y1 + 1, ny)
            if (.not. is_between_walls(grid, row - 1)) b%sea(:, row - y0 + 1) = .false.
        end do
    end subroutine
end program
