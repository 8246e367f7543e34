# shellcheck shell=bash
# The stages of dcrun --map, --combine and --reduce. A rank calls map_piece, the merge calls reduce.
set -o pipefail

# Runs a command of the user's. A failure anywhere in its pipeline counts, except SIGPIPE as before `head`.
user() {
    "$BASH" -o pipefail -c "$1"$'\n''set -- $? "${PIPESTATUS[-1]}"; [ "$1 $2" = "141 0" ] || exit "$1"' bash
}

# Runs a command whose reader may stop early.
may_be_cut() {
    "$@"
    local status=$?
    return $((status == 141 ? 0 : status))
}

# Ends the last line, so that it is not joined to the first one of another piece.
whole_lines() {
    LC_ALL=C sed "\$a\\"
}

# The sort is stable, so values stay in the order of the input. What exceeds the buffer goes to $TMPDIR.
by_key() {
    LC_ALL=C may_be_cut sort --stable --field-separator=$'\t' --key=1,1 --buffer-size="$(((${DC_MEM:-1024} + 3) / 4))M"
}

# add sum|count partial|final. Partial sums have all their digits, and a key may have several. Final input is sorted.
add() {
    LC_ALL=C awk -F '\t' -v how="$1" -v stage="$2" '
        function flush(key, sum) {
            for (key in sums) {
                sum = sums[key]
                if (sum == int(sum) && sum < 2 ^ 53 && sum > -2 ^ 53) printf "%s\t%.0f\n", key, sum
                else printf (stage == "final" ? "%s\t%.15g\n" : "%s\t%.17g\n"), key, sum
            }
            split("", sums)
            keys = 0
        }
        BEGIN { keys_max = stage == "final" ? 1 : 500000; counts = how == "count" }
        $0 == "" { next }
        !counts && (NF != 2 || $2 !~ /^ *[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?[ \r]*$/) {
            line = substr($0, 1, 60)
            gsub(/\t/, "<TAB>", line)
            gsub(/[^ -~]/, "?", line)
            print "dc: sum needs lines of a key, a tab and a number, not \"" line "\"; count takes keys alone" >"/dev/stderr"
            failed = 1
            exit 1
        }
        {
            key = $1 ""
            if (!(key in sums)) {
                if (keys == keys_max) flush()
                keys++
            }
            sums[key] += counts ? 1 : $2
        }
        END { if (!failed) flush() }'
}

# read_piece FILE OFFSET BYTES
read_piece() {
    case $1 in
    *.gz) gzip -dc <"$1" ;;
    *.bz2) bzip2 -dc <"$1" ;;
    *.xz) xz -dc <"$1" ;;
    *.zst) zstd -dc <"$1" ;;
    *) dd if="$1" iflag=skip_bytes,count_bytes skip="$2" count="$3" bs=128K status=none ;;
    esac | whole_lines
}

combine() {
    case $1 in
    '') whole_lines ;;
    sum | count) add "$1" partial ;;
    *) by_key | user "$1" | whole_lines ;;
    esac
}

# finish WHERE NAME STATUS...: names the stages that failed, and exits with the highest status, so that a stage that was
# killed is tried again. SIGPIPE follows from the failure of a later stage, and counts only without one.
finish() {
    local where=$1 worst=0 piped=0
    shift
    while [ $# != 0 ]; do
        if [ "$2" = 141 ]; then
            piped=141
        elif [ "$2" != 0 ]; then
            echo "dc: $1 ended with status $2$where" >&2
            worst=$(($2 > worst ? $2 : worst))
        fi
        shift 2
    done
    exit $((worst ? worst : piped))
}

# map_piece MAPPER COMBINER FILE OFFSET BYTES SIZE MTIME
map_piece() {
    unset DC_MAP_SCRIPT
    local file=$3 format='%s %Y' known="$6 $7" statuses name found
    if [ ! -e "$file" ] && [ -e "${DC_BCAST_DIR:-/nonexistent}/${file##*/}" ]; then
        file=$DC_BCAST_DIR/${file##*/} format=%s known=$6
    fi
    printf -v name %q "$DC_MAP_FILE"
    if [ ! -r "$file" ]; then
        echo "dc: $name cannot be read on $HOSTNAME; without a shared file system send it with --bcast" >&2
        exit 1
    fi
    may_be_cut read_piece "$file" "$4" "$5" | user "$1" | combine "$2"
    statuses=("${PIPESTATUS[@]}")
    found=$(stat --dereference --format="$format" "$file")
    if [ "$found" != "$known" ]; then
        echo "dc: $name has changed since the job began; start the job anew" >&2
        exit 1
    fi
    finish " on $name, bytes $4 to $(($4 + $5))" \
        reading "${statuses[0]}" 'the mapper' "${statuses[1]}" 'the combiner' "${statuses[2]}"
}

# reduce REDUCER. The ranks have counted already.
reduce() {
    case $1 in
    sum | count) by_key | add sum final | cat ;;
    *) by_key | user "$1" | cat ;;
    esac
    finish '' sort "${PIPESTATUS[0]}" 'the reducer' "${PIPESTATUS[1]}" 'writing the output' "${PIPESTATUS[2]}"
}
