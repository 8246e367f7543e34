! A kernel that stays: it prints each subtask, and how many this process has had.
program next
    use dcspool
    implicit none
    integer :: taken = 0
    do while (dc_next() > 0)
        taken = taken + 1
        print '(i0, 1x, i0)', dc_subtask(), taken
    end do
end program
