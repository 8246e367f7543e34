! dcspool.f90: the kernel's side of dc, for Fortran. Compile it with the kernel; dcspool.h and dcspool(3) say what each
! function does.
!
!     use dcspool
!     real(real64), target :: field(1000)
!     integer(int64) :: step = 0
!     if (dc_restore([dc_region(1, field)], step) < 0) error stop 'no restart'
!     do while (step < steps)
!         call compute(field)
!         step = step + 1
!         if (dc_checkpoint_due() > 0) status = dc_checkpoint(step, [dc_region(1, field)])
!     end do
!     if (dc_result(field) < 0) error stop 'no result'
!
! Arrays are real(real32), real(real64), integer(int32) or integer(int64), with one dimension or more. Those of regions need
! the attribute `target`. Subtasks, ranks, columns and rows are counted from 0, as in C.
module dcspool
    use, intrinsic :: iso_c_binding
    use, intrinsic :: iso_fortran_env, only: int8, int32, int64, real32, real64, output_unit, error_unit
    implicit none
    private

    public :: int32, int64, real32, real64
    public :: dc_memory, dc_region, dc_restore, dc_checkpoint_due, dc_checkpoint, dc_progress, dc_result
    public :: dc_next, dc_subtasks, dc_select, dc_subtask, dc_rank, dc_attempt, dc_cells
    public :: dc_block, dc_grid, dc_domain, dc_mask, dc_indices, dc_halo, dc_halo_indices, dc_axes, dc_coordinates, dc_error

    ! Errors: what a function returns that could not do its work.
    integer, parameter, public :: dc_einval = -1, dc_eenv = -2, dc_eio = -3, dc_ecorrupt = -4
    integer, parameter, public :: dc_emismatch = -5, dc_edomain = -6, dc_epanic = -7

    ! Orders of the values of a result.
    integer, parameter, public :: dc_effective = 1 ! row by row through the block, effective cells only
    integer, parameter, public :: dc_whole_block = 2 ! row by row through the block, every cell

    integer, parameter :: i4 = 6, i8 = 8, f4 = 9, f8 = 10

    ! An array that a checkpoint keeps, made by dc_region(id, array). The id tells the regions of a checkpoint apart.
    type, bind(c) :: dc_memory
        private
        integer(c_int32_t) :: id
        type(c_ptr) :: data
        integer(c_int64_t) :: bytes
    end type

    interface dc_region
        procedure region_f4, region_f8, region_i4, region_i8
    end interface

    ! dc_result(array [, values_per_cell] [, layout])
    interface dc_result
        procedure result_f4, result_f8, result_i4, result_i8
    end interface

    interface
        integer(c_int) function dc_checkpoint_due() bind(c)
            import
        end function
        integer(c_int) function dc_progress(cells) bind(c)
            import
            integer(c_int64_t), value :: cells
        end function
        integer(c_int32_t) function dc_subtasks() bind(c)
            import
        end function
        integer(c_int) function dc_select(index) bind(c)
            import
            integer(c_int32_t), value :: index
        end function
        integer(c_int32_t) function dc_subtask() bind(c)
            import
        end function
        integer(c_int32_t) function dc_rank() bind(c)
            import
        end function
        integer(c_int32_t) function dc_attempt() bind(c)
            import
        end function
        integer(c_int64_t) function dc_cells() bind(c)
            import
        end function
        ! Columns block(1) <= x < block(3), rows block(2) <= y < block(4).
        integer(c_int) function dc_block(block) bind(c)
            import
            integer(c_int32_t), intent(out) :: block(4)
        end function
        integer(c_int) function dc_grid(nx, ny) bind(c)
            import
            integer(c_int32_t), intent(out) :: nx, ny
        end function

        integer(c_int) function c_next() bind(c, name='dc_next')
            import
        end function
        integer(c_int) function c_restore(regions, n, step) bind(c, name='dc_restore')
            import
            type(dc_memory), intent(in) :: regions(*)
            integer(c_size_t), value :: n
            integer(c_int64_t), intent(inout) :: step
        end function
        integer(c_int) function c_checkpoint(step, regions, n) bind(c, name='dc_checkpoint')
            import
            integer(c_int64_t), value :: step
            type(dc_memory), intent(in) :: regions(*)
            integer(c_size_t), value :: n
        end function
        integer(c_int) function c_result(dtype, values_per_cell, layout, data, shape, axes) bind(c, name='dc_result_array')
            import
            integer(c_int), value :: dtype, layout
            integer(c_int32_t), value :: values_per_cell
            type(c_ptr), value :: data
            integer(c_int64_t), intent(in) :: shape(*)
            integer(c_size_t), value :: axes
        end function
        integer(c_int) function c_domain(path) bind(c, name='dc_domain')
            import
            character(kind=c_char), intent(in) :: path(*)
        end function
        integer(c_int64_t) function c_indices(indices, n) bind(c, name='dc_indices')
            import
            integer(c_int64_t), intent(out) :: indices(*)
            integer(c_size_t), value :: n
        end function
        integer(c_int64_t) function c_halo_indices(indices, n) bind(c, name='dc_halo_indices')
            import
            integer(c_int64_t), intent(out) :: indices(*)
            integer(c_size_t), value :: n
        end function
        integer(c_int64_t) function c_coordinates(xy, n) bind(c, name='dc_coordinates')
            import
            real(c_double), intent(out) :: xy(*)
            integer(c_size_t), value :: n
        end function
        integer(c_int64_t) function c_axes(json, n) bind(c, name='dc_axes')
            import
            character(kind=c_char), intent(out) :: json(*)
            integer(c_size_t), value :: n
        end function
        integer(c_int) function c_halo(block, mask, n) bind(c, name='dc_halo')
            import
            integer(c_int64_t), intent(out) :: block(4)
            type(c_ptr), value :: mask
            integer(c_size_t), value :: n
        end function
        integer(c_int64_t) function c_mask(mask, n) bind(c, name='dc_mask')
            import
            type(c_ptr), value :: mask
            integer(c_size_t), value :: n
        end function
        type(c_ptr) function c_error() bind(c, name='dc_error')
            import
        end function
        integer(c_size_t) function c_strlen(text) bind(c, name='strlen')
            import
            type(c_ptr), value :: text
        end function
    end interface

contains

    ! Takes a subtask: do while (dc_next() > 0). Not to be called within a print statement.
    integer function dc_next() result(status)
        flush (output_unit, iostat=status)
        flush (error_unit, iostat=status)
        status = c_next()
    end function

    ! Fills the regions from the checkpoint to go on from, and the step. 1: done; 0: there is none, start from the beginning.
    integer function dc_restore(regions, step) result(status)
        type(dc_memory), intent(in) :: regions(:)
        integer(int64), intent(inout) :: step
        status = c_restore(regions, size(regions, kind=c_size_t), step)
    end function

    integer function dc_checkpoint(step, regions) result(status)
        integer(int64), intent(in) :: step
        type(dc_memory), intent(in) :: regions(:)
        status = c_checkpoint(step, regions, size(regions, kind=c_size_t))
    end function

    integer function dc_domain(path) result(status)
        character(*), intent(in) :: path
        status = c_domain(trim(path)//c_null_char)
    end function

    ! Fills mask(column, row) of the block, true where a cell is effective. Returns their number; without a mask only that.
    integer(int64) function dc_mask(mask) result(cells)
        logical, intent(out), optional :: mask(:, :)
        integer(int8), allocatable, target :: bytes(:, :)
        if (.not. present(mask)) then
            cells = c_mask(c_null_ptr, 0_c_size_t)
            return
        end if
        allocate (bytes(size(mask, 1), size(mask, 2)))
        cells = c_mask(c_loc(bytes), size(bytes, kind=c_size_t))
        mask = cells >= 0 .and. bytes /= 0
    end function

    ! Fills indices, of the length dc_mask(), with the places of the effective cells in the domain, from 0 as in C.
    integer(int64) function dc_indices(indices) result(cells)
        integer(int64), intent(out) :: indices(:)
        cells = c_indices(indices, size(indices, kind=c_size_t))
    end function

    ! Allocates indices, and fills it with the numbers of the cells in the halo of a part of a mesh, from 0 as in C.
    integer(int64) function dc_halo_indices(indices) result(cells)
        integer(int64), allocatable, intent(out) :: indices(:)
        integer(int64) :: none(1)
        cells = c_halo_indices(none, 0_c_size_t)
        allocate(indices(max(cells, 0_int64)))
        if (cells > 0) cells = c_halo_indices(indices, size(indices, kind=c_size_t))
    end function

    ! Allocates json, and fills it with the names and coordinates of the domain's axes.
    integer(int64) function dc_axes(json) result(length)
        character(len=:), allocatable, intent(out) :: json
        character(kind=c_char) :: none(1)
        length = c_axes(none, 0_c_size_t)
        allocate(character(len=max(length, 0_int64)) :: json)
        if (length > 0) length = c_axes(json, len(json, kind=c_size_t))
    end function

    ! Allocates xy(cell, 2), and fills it with the coordinates of the domain's cells.
    integer(int64) function dc_coordinates(xy) result(count)
        real(real64), allocatable, intent(out) :: xy(:, :)
        real(real64) :: none(1)
        count = c_coordinates(none, 0_c_size_t)
        allocate(xy(max(count, 0_int64) / 2, 2))
        if (count > 0) count = c_coordinates(xy, size(xy, kind=c_size_t))
    end function

    ! The block with its halo, from 0 as in C; fills mask(column, row) for those cells.
    integer function dc_halo(block, mask) result(status)
        integer(int64), intent(out) :: block(4)
        logical, intent(out), optional :: mask(:, :)
        integer(int8), allocatable, target :: bytes(:, :)
        if (.not. present(mask)) then
            status = c_halo(block, c_null_ptr, 0_c_size_t)
            return
        end if
        allocate (bytes(size(mask, 1), size(mask, 2)))
        status = c_halo(block, c_loc(bytes), size(bytes, kind=c_size_t))
        mask = status >= 0 .and. bytes /= 0
    end function

    ! What the last error was, as one line.
    function dc_error() result(text)
        character(:), allocatable :: text
        character(kind=c_char), pointer :: chars(:)
        type(c_ptr) :: said
        integer :: i
        said = c_error()
        call c_f_pointer(said, chars, [c_strlen(said)])
        allocate (character(size(chars)) :: text)
        do i = 1, size(chars)
            text(i:i) = chars(i)
        end do
    end function

    type(dc_memory) function region_f4(id, array) result(region)
        integer, intent(in) :: id
        real(real32), pointer, contiguous, intent(in) :: array(..)
        region = dc_memory(id, c_loc(array), 4*size(array, kind=int64))
    end function

    type(dc_memory) function region_f8(id, array) result(region)
        integer, intent(in) :: id
        real(real64), pointer, contiguous, intent(in) :: array(..)
        region = dc_memory(id, c_loc(array), 8*size(array, kind=int64))
    end function

    type(dc_memory) function region_i4(id, array) result(region)
        integer, intent(in) :: id
        integer(int32), pointer, contiguous, intent(in) :: array(..)
        region = dc_memory(id, c_loc(array), 4*size(array, kind=int64))
    end function

    type(dc_memory) function region_i8(id, array) result(region)
        integer, intent(in) :: id
        integer(int64), pointer, contiguous, intent(in) :: array(..)
        region = dc_memory(id, c_loc(array), 8*size(array, kind=int64))
    end function

    integer function result_f4(array, values_per_cell, layout) result(status)
        real(real32), target, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell, layout
        status = hand_over(f4, c_loc(array), shape(array, int64), values_per_cell, layout)
    end function

    integer function result_f8(array, values_per_cell, layout) result(status)
        real(real64), target, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell, layout
        status = hand_over(f8, c_loc(array), shape(array, int64), values_per_cell, layout)
    end function

    integer function result_i4(array, values_per_cell, layout) result(status)
        integer(int32), target, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell, layout
        status = hand_over(i4, c_loc(array), shape(array, int64), values_per_cell, layout)
    end function

    integer function result_i8(array, values_per_cell, layout) result(status)
        integer(int64), target, contiguous, intent(in) :: array(..)
        integer, intent(in), optional :: values_per_cell, layout
        status = hand_over(i8, c_loc(array), shape(array, int64), values_per_cell, layout)
    end function

    ! The first index runs fastest in Fortran, the last in C: array(column, row) has the shape rows, columns there.
    integer function hand_over(dtype, data, lengths, values_per_cell, layout) result(status)
        integer, intent(in) :: dtype
        type(c_ptr), intent(in) :: data
        integer(int64), intent(in) :: lengths(:)
        integer, intent(in), optional :: values_per_cell, layout
        integer(int64) :: in_c(size(lengths))
        integer :: values, order
        in_c = lengths(size(lengths):1:-1)
        values = 1
        if (present(values_per_cell)) values = values_per_cell
        order = dc_effective
        if (present(layout)) order = layout
        status = c_result(dtype, values, order, data, in_c, size(lengths, kind=c_size_t))
    end function
end module
