! dcarrays.f90: the named arrays of an MPI kernel, for Fortran; dcarrays(3) says what each call does. Compile it after
! dcspool.f90, with the kernel's own MPI compiler. Named arrays and scalars need the attribute `target` or `pointer`.
module dcarrays
    use, intrinsic :: iso_c_binding
    use, intrinsic :: iso_fortran_env, only: int8, int32, int64, real32, real64, error_unit
    use dcspool, only: dc_block, dc_grid
    use mpi_f08
    implicit none
    private

    public :: dc_start, dc_bounds, dc_array_shape, dc_array_mask, dc_array, dc_scalar
    public :: dc_exchange, dc_exchange_begin, dc_exchange_end, dc_state, dc_snapshot, dc_step, dc_finish

    ! The flags of dc_start, which can be added.
    integer, parameter, public :: dc_periodic_x = 1, dc_periodic_y = 2, dc_several_blocks = 4

    integer, parameter :: i4 = 6, i8 = 8, f4 = 9, f8 = 10

    type, bind(c) :: message
        type(c_ptr) :: data
        integer(c_int) :: bytes, rank, is_send, unused
    end type

    type, bind(c) :: lent_mpi
        integer(c_int) :: rank, size
        type(c_funptr) :: start, wait, combine
    end type

    ! dc's messages have their own communicator, so that they cannot meet the kernel's.
    type(MPI_Comm), save :: own

    interface dc_start
        procedure start_f08, start_f90
    end interface

    interface dc_array_mask
        procedure mask_of_grid, mask_of_mesh
    end interface

    interface dc_array
        procedure array_f4, array_f8, array_i4, array_i8
    end interface

    interface dc_scalar
        procedure scalar_f4, scalar_f8, scalar_i4, scalar_i8
    end interface

    interface dc_snapshot
        procedure snapshot_i4, snapshot_i8
    end interface

    interface dc_step
        procedure step_i4, c_step
    end interface

    interface
        subroutine c_start(mpi, halo, flags) bind(c, name='dc_start_with')
            import
            type(lent_mpi), intent(in) :: mpi
            integer(c_int), value :: halo, flags
        end subroutine
        integer(c_int64_t) function c_shape(lengths) bind(c, name='dc_array_shape')
            import
            integer(c_int64_t), intent(out) :: lengths(2)
        end function
        subroutine c_mask(mask, cells) bind(c, name='dc_array_mask')
            import
            integer(c_int8_t), intent(out) :: mask(*)
            integer(c_int64_t), value :: cells
        end subroutine
        subroutine c_array(name, dtype, values_per_cell, data, values) bind(c, name='dc_array')
            import
            character(kind=c_char), intent(in) :: name(*)
            integer(c_int), value :: dtype, values_per_cell
            type(c_ptr), value :: data
            integer(c_int64_t), value :: values
        end subroutine
        subroutine c_scalar(name, data, bytes) bind(c, name='dc_scalar')
            import
            character(kind=c_char), intent(in) :: name(*)
            type(c_ptr), value :: data
            integer(c_int64_t), value :: bytes
        end subroutine
        subroutine c_exchange(names) bind(c, name='dc_exchange')
            import
            character(kind=c_char), intent(in) :: names(*)
        end subroutine
        subroutine c_exchange_begin(names) bind(c, name='dc_exchange_begin')
            import
            character(kind=c_char), intent(in) :: names(*)
        end subroutine
        subroutine c_finish(names) bind(c, name='dc_finish')
            import
            character(kind=c_char), intent(in) :: names(*)
        end subroutine
        subroutine dc_exchange_end() bind(c)
        end subroutine
        integer(c_int64_t) function c_state(names) bind(c, name='dc_state')
            import
            character(kind=c_char), intent(in) :: names(*)
        end function
        subroutine c_snapshot(names, step) bind(c, name='dc_snapshot')
            import
            character(kind=c_char), intent(in) :: names(*)
            integer(c_int64_t), value :: step
        end subroutine
        subroutine c_step(step, last_step) bind(c, name='dc_step')
            import
            integer(c_int64_t), value :: step, last_step
        end subroutine
    end interface

contains

    subroutine start_messages(messages, count, requests) bind(c, name='dc_fortran_start')
        integer(c_int), value :: count
        type(message), intent(in) :: messages(count)
        type(MPI_Request), intent(out) :: requests(count)
        integer(int8), pointer, contiguous, asynchronous :: bytes(:)
        integer :: i
        do i = 1, count
            call c_f_pointer(messages(i)%data, bytes, [messages(i)%bytes])
            if (messages(i)%is_send /= 0) then
                call MPI_Isend(bytes(1), size(bytes), MPI_BYTE, messages(i)%rank, 0, own, requests(i))
            else
                call MPI_Irecv(bytes(1), size(bytes), MPI_BYTE, messages(i)%rank, 0, own, requests(i))
            end if
        end do
    end subroutine

    subroutine wait_for_messages(count, requests) bind(c, name='dc_fortran_wait')
        integer(c_int), value :: count
        type(MPI_Request), intent(inout) :: requests(count)
        call MPI_Waitall(count, requests, MPI_STATUSES_IGNORE)
    end subroutine

    subroutine combine(bytes, count) bind(c, name='dc_fortran_combine')
        integer(c_int), value :: count
        integer(c_int8_t), intent(inout) :: bytes(count)
        call MPI_Allreduce(MPI_IN_PLACE, bytes, count, MPI_BYTE, MPI_BOR, own)
    end subroutine

    subroutine start_f08(comm, halo, flags)
        type(MPI_Comm), intent(in) :: comm
        integer, intent(in) :: halo
        integer, intent(in), optional :: flags
        type(lent_mpi) :: mpi
        call MPI_Comm_dup(comm, own)
        call MPI_Comm_set_errhandler(own, MPI_ERRORS_ARE_FATAL)
        call MPI_Comm_rank(own, mpi%rank)
        call MPI_Comm_size(own, mpi%size)
        mpi%start = c_funloc(start_messages)
        mpi%wait = c_funloc(wait_for_messages)
        mpi%combine = c_funloc(combine)
        if (present(flags)) then
            call c_start(mpi, halo, flags)
        else
            call c_start(mpi, halo, 0)
        end if
    end subroutine

    subroutine start_f90(comm, halo, flags)
        integer, intent(in) :: comm, halo
        integer, intent(in), optional :: flags
        call start_f08(MPI_Comm(comm), halo, flags)
    end subroutine

    ! The block's first and last column and row, counted from 1, and the size of the whole grid.
    subroutine dc_bounds(x0, x1, y0, y1, nx, ny)
        integer, intent(out) :: x0, x1, y0, y1
        integer, intent(out), optional :: nx, ny
        integer(c_int32_t) :: block(4), columns, rows
        integer(c_int64_t) :: lengths(2), cells
        cells = c_shape(lengths) ! This ends a program that has not called dc_start.
        if (min(dc_block(block), dc_grid(columns, rows)) < 1) error stop 'dc_bounds: the job has no domain'
        x0 = block(1) + 1
        y0 = block(2) + 1
        x1 = block(3)
        y1 = block(4)
        if (present(nx)) nx = columns
        if (present(ny)) ny = rows
    end subroutine

    ! The columns and rows of the block with its halo.
    function dc_array_shape() result(lengths)
        integer :: lengths(2)
        integer(c_int64_t) :: in_c(2), cells
        cells = c_shape(in_c)
        lengths = int(in_c(2:1:-1))
    end function

    subroutine mask_of_mesh(mask)
        logical, intent(out) :: mask(:)
        integer(c_int8_t), allocatable :: bytes(:)
        allocate (bytes(size(mask)))
        call c_mask(bytes, size(bytes, kind=int64))
        mask = bytes /= 0
    end subroutine

    subroutine mask_of_grid(mask)
        logical, intent(out) :: mask(:, :)
        integer(c_int8_t), allocatable :: bytes(:, :)
        call check_shape('the mask', shape(mask, int64), 1)
        allocate (bytes(size(mask, 1), size(mask, 2)))
        call c_mask(bytes, size(bytes, kind=int64))
        mask = bytes /= 0
    end subroutine

    ! A transposed array has the right size, so the library cannot refuse it.
    subroutine check_shape(name, lengths, values_per_cell)
        character(*), intent(in) :: name
        integer(int64), intent(in) :: lengths(:)
        integer, intent(in) :: values_per_cell
        integer :: wanted(3), axes
        integer(int64) :: found(size(lengths) + 3)
        wanted = [values_per_cell, dc_array_shape()]
        axes = count(wanted /= 1)
        found = 1
        found(:count(lengths /= 1)) = pack(lengths, lengths /= 1)
        if (all(found(:axes) == pack(wanted, wanted /= 1))) return
        write (error_unit, '(3a, *(1x, i0))') 'dc_array: ', name, ' needs a shape that begins with', pack(wanted, wanted /= 1)
        stop 1
    end subroutine

    subroutine name_array(name, dtype, data, lengths, values_per_cell)
        character(*), intent(in) :: name
        integer, intent(in) :: dtype
        type(c_ptr), intent(in) :: data
        integer(int64), intent(in) :: lengths(:)
        integer, intent(in), optional :: values_per_cell
        integer :: values
        values = 1
        if (present(values_per_cell)) values = values_per_cell
        call check_shape(name, lengths, values)
        call c_array(trim(name)//c_null_char, dtype, values, data, product(lengths))
    end subroutine

    subroutine array_f4(name, array, values_per_cell)
        character(*), intent(in) :: name
        real(real32), pointer, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell
        call name_array(name, f4, c_loc(array), shape(array, int64), values_per_cell)
    end subroutine

    subroutine scalar_f4(name, scalar)
        character(*), intent(in) :: name
        real(real32), pointer, contiguous, intent(in) :: scalar(..)
        call c_scalar(trim(name)//c_null_char, c_loc(scalar), 4*size(scalar, kind=int64))
    end subroutine

    subroutine array_f8(name, array, values_per_cell)
        character(*), intent(in) :: name
        real(real64), pointer, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell
        call name_array(name, f8, c_loc(array), shape(array, int64), values_per_cell)
    end subroutine

    subroutine scalar_f8(name, scalar)
        character(*), intent(in) :: name
        real(real64), pointer, contiguous, intent(in) :: scalar(..)
        call c_scalar(trim(name)//c_null_char, c_loc(scalar), 8*size(scalar, kind=int64))
    end subroutine

    subroutine array_i4(name, array, values_per_cell)
        character(*), intent(in) :: name
        integer(int32), pointer, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell
        call name_array(name, i4, c_loc(array), shape(array, int64), values_per_cell)
    end subroutine

    subroutine scalar_i4(name, scalar)
        character(*), intent(in) :: name
        integer(int32), pointer, contiguous, intent(in) :: scalar(..)
        call c_scalar(trim(name)//c_null_char, c_loc(scalar), 4*size(scalar, kind=int64))
    end subroutine

    subroutine array_i8(name, array, values_per_cell)
        character(*), intent(in) :: name
        integer(int64), pointer, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell
        call name_array(name, i8, c_loc(array), shape(array, int64), values_per_cell)
    end subroutine

    subroutine scalar_i8(name, scalar)
        character(*), intent(in) :: name
        integer(int64), pointer, contiguous, intent(in) :: scalar(..)
        call c_scalar(trim(name)//c_null_char, c_loc(scalar), 8*size(scalar, kind=int64))
    end subroutine

    subroutine dc_exchange(names)
        character(*), intent(in) :: names
        call c_exchange(names//c_null_char)
    end subroutine

    subroutine dc_exchange_begin(names)
        character(*), intent(in) :: names
        call c_exchange_begin(names//c_null_char)
    end subroutine

    subroutine dc_finish(names)
        character(*), intent(in) :: names
        call c_finish(names//c_null_char)
    end subroutine

    integer(int64) function dc_state(names) result(step)
        character(*), intent(in) :: names
        step = c_state(names//c_null_char)
    end function

    subroutine snapshot_i8(names, step)
        character(*), intent(in) :: names
        integer(int64), intent(in) :: step
        call c_snapshot(names//c_null_char, step)
    end subroutine

    subroutine snapshot_i4(names, step)
        character(*), intent(in) :: names
        integer(int32), intent(in) :: step
        call snapshot_i8(names, int(step, int64))
    end subroutine

    subroutine step_i4(step, last_step)
        integer(int32), intent(in) :: step, last_step
        call c_step(int(step, int64), int(last_step, int64))
    end subroutine
end module
