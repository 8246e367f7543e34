# shellcheck shell=bash
# The stages of dcrun --map, --combine and --reduce. A rank calls map_piece, the merge calls reduce.
# dcrun sets end_input and end_output, the filters at the ends of a piece; dcrun, its own path; and sort_by.
# shellcheck disable=SC2154
set -o pipefail

# Runs a command of the user's. A failure anywhere in its pipeline counts, except SIGPIPE as before `head`.
user() {
    # The line below must not complete a command that lacks its end.
    [ -z "$("$BASH" -O extglob -n -c "$1" 2>&1)" ] || { "$BASH" -o pipefail -c "$1" bash "${@:2}"; return; }
    "$BASH" -o pipefail -c "$1"$'\n''set -- $? "${PIPESTATUS[-1]}"; [ "$1 $2" = "141 0" ] || exit "$1"' bash "${@:2}"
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

# by_key [FIELDS]. The sort is stable, so values stay in the order of the input. What exceeds the buffer goes to $TMPDIR.
by_key() {
    local order=(--stable --field-separator=$'\t' --key="1,${1-1}")
    [ "${sort_by-}" != line ] || order=()
    LC_ALL=C may_be_cut sort "${order[@]}" --buffer-size="$(((${DC_MEM:-1024} + 3) / 4))M"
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

# download URL FILE, unless the file is of the server's version. A date tells only if the second had passed at the download.
download() {
    local curl=(curl --fail --silent --location --globoff --netrc-optional --speed-limit 1 --speed-time 60 --url "$1")
    local head version date status
    head=$("${curl[@]}" --head --write-out 'url: %{url_effective}' | tr -d '\r') || head=
    version=$(grep -i -E '^(etag|last-modified|content-length|url):' <<<"$head")
    date=$(sed -n 's/^last-modified: //Ip' <<<"$head" | tail -n 1)
    if ! grep -q -i '^etag:' <<<"$head" && ! { [ -n "$date" ] && date=$(date -d "$date" +%s) && ((date + 2 < $(date +%s))); }; then
        version=
    fi
    [[ -z $version || ! -e $2 || $version != "$(cat "$2.version" 2>/dev/null)" ]] || return 0
    # shellcheck disable=SC2064
    trap "rm -f $(printf %q "$2.new")" EXIT
    for _ in 1 2 3; do
        "${curl[@]}" --show-error --retry 2 --output "$2.new"
        status=$?
        # These are connections that were cut.
        [[ $status = @(18|52|56) ]] || break
    done
    [ $status = 0 ] || return $status
    rm -f "$2.version" && mv "$2.new" "$2" && printf %s "$version" >"$2.version"
}

# fetch URL: prints the path of a current copy in this node's cache, from which files go after a week without use.
fetch() {
    local cache=${DC_MAP_CACHE:-/var/tmp/dc-map-cache-$UID} copy
    (umask 077 && mkdir -p "$cache") || return
    if [ -z "${DC_MAP_CACHE-}" ] && [[ ! -O $cache || -L $cache ]]; then
        echo "dc: $cache belongs to another user; name a directory in DC_MAP_CACHE" >&2
        return 1
    fi
    copy=$cache/dc-$(printf %s "$1" | sha256sum | head -c 32)
    exec 9>"$copy.lock" && flock 9 || return
    find "$cache" -maxdepth 1 -name 'dc-*.lock' -mtime +7 | while read -r old; do rm -f "${old%.lock}"{,.version,.new,.lock}; done
    case $1 in
    rclone:*) rclone copyto -- "${1#rclone:}" "$copy" && [ -f "$copy" ] || return ;;
    s3://*) rclone copyto ":s3,env_auth:${1#s3://}" "$copy" && [ -f "$copy" ] || return ;;
    gs://*) rclone copyto ":gcs,env_auth:${1#gs://}" "$copy" && [ -f "$copy" ] || return ;;
    *) download "$1" "$copy" || return ;;
    esac
    printf %s "$copy"
}

# read_piece FILE NAME [OFFSET BYTES [HEADER_BYTES]]
read_piece() {
    if [ -n "$reader" ]; then
        # shellcheck disable=SC2094
        user "$reader" "$1" <"$1"
        return
    fi
    case $2 in
    *.gz) gzip -dc <"$1" ;;
    *.bz2) bzip2 -dc <"$1" ;;
    *.xz) xz -dc <"$1" ;;
    *.zst) zstd -dc <"$1" ;;
    *) head -c "${5:-0}" <"$1" && dd if="$1" iflag=skip_bytes,count_bytes skip="${3:-0}" ${4:+count=$4} bs=128K status=none ;;
    esac | "$end_input"
}

combine() {
    case $1 in
    '') "$end_output" ;;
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
    # 66 asks for another node.
    [ "$worst${DC_SUBTASK:+ in a rank}" != '66 in a rank' ] || worst=1
    exit $((worst ? worst : piped))
}

# Checks the partitioner's numbers, and gives them one length, so that they sort.
number_partitions() {
    LC_ALL=C awk -F '\t' -v reducers="$reducers" '
        NF < 2 || $1 !~ /^[0-9]+$/ || $1 + 0 >= reducers {
            print "dc: the partitioner must put a number from 0 to " reducers - 1 " and a tab before each line" >"/dev/stderr"
            exit 1
        }
        { printf "%05d%s\n", $1, substr($0, length($1) + 1) }'
}

# store FILE: sorts the lines for the reducers, or else passes them on.
store() {
    if [ "$reducers" = 0 ]; then
        cat
    elif [ -z "$partitioner" ]; then
        by_key >"$1"
    else
        user "$partitioner" | number_partitions | by_key 2 >"$1"
    fi
}

# Sets a variable of Hadoop Streaming, under its present and its earlier name.
hadoop() {
    export "mapreduce_$1=$3" "$2=$3"
}

# describe_task m|r NUMBER
describe_task() {
    local task
    printf -v task 'dc_%04d_%s_%06d' "$DC_JOB_ID" "$1" "$2"
    hadoop job_id mapred_job_id "job_${task%_?_*}"
    hadoop task_id mapred_tip_id "task_$task"
    hadoop task_attempt_id mapred_task_id "attempt_${task}_$((DC_ATTEMPT - 1))"
    hadoop task_ismap mapred_task_is_map "$([ "$1" = m ] && echo true || echo false)"
    hadoop task_partition mapred_task_partition "$2"
    hadoop job_maps mapred_map_tasks $((DC_SUBTASKS_TOTAL - reducers))
    hadoop job_reduces mapred_reduce_tasks "$([ "$reducers$end_output" = 0whole_lines ] && echo 1 || echo "$reducers")"
}

# map_piece MAPPER COMBINER FILE [OFFSET BYTES SIZE MTIME [HEADER_BYTES]]
# map_piece MAPPER COMBINER reducer NUMBER MAPPERS
# FILE is an absolute path, a URL, or a path in the job's directory.
map_piece() {
    local reader=${DC_MAP_READER-} reducers=${DC_MAP_REDUCERS-0} partitioner=${DC_MAP_PARTITIONER-} reducer=${DC_MAP_REDUCER-}
    unset DC_MAP_SCRIPT DC_MAP_READER DC_MAP_REDUCERS DC_MAP_PARTITIONER DC_MAP_REDUCER DC_MAP_SORT
    [ "$3" != reducer ] || reduce_range "$4" "$5"
    local file=$3 ending=$3 format='%s %Y' known=${6:+$6 $7} sorted=$DC_SPOOL/map/sorted-$DC_SUBTASK statuses name found before
    printf -v name %q "$DC_MAP_FILE"
    [[ $file != file://* ]] || { file=/${file#file://*/} && printf -v file %b "${file//%/\\x}"; }
    case $file in
    map/*) file=$DC_SPOOL/$file format=%s known=$6 ;;
    /*)
        if [ ! -e "$file" ] && [ -e "${DC_BCAST_DIR:-/nonexistent}/${file##*/}" ]; then
            file=$DC_BCAST_DIR/${file##*/} format=%s known=${6-}
        fi
        [ -e "$file" ] || exit 66
        ;;
    *) file=$(fetch "$3") ending=${3%%[?#]*} || finish " on $HOSTNAME" "fetching $name" $? ;;
    esac
    describe_task m "$DC_SUBTASK"
    hadoop map_input_file map_input_file "$DC_MAP_FILE"
    hadoop map_input_start map_input_start "${4-0}"
    hadoop map_input_length map_input_length "${5-$(stat --dereference --format=%s "$file")}"
    [ "$reducers" = 0 ] || { mkdir -p "${sorted%/*}" && rm -f "$sorted".*; } || exit
    before=$(stat --dereference --format='%s %y' "$file")
    may_be_cut read_piece "$file" "$ending" "${4-}" "${5-}" "${8-}" | user "$1" | combine "$2" | store "$sorted.$DC_ATTEMPT"
    statuses=("${PIPESTATUS[@]}")
    found=$(stat --dereference --format="$format" "$file")
    if [[ -n $known && $found != "$known" || $3 = /* && $before != "$(stat --dereference --format='%s %y' "$file")" ]]; then
        echo "dc: $name has changed since the job began, or on $HOSTNAME is a copy with another size or date" >&2
        exit 1
    fi
    if [ "$reducers" != 0 ] && [ "${statuses[*]}" = '0 0 0 0' ]; then
        # The first whole output stays, so that all reducers read the same.
        sync "$sorted.$DC_ATTEMPT" && { ln "$sorted.$DC_ATTEMPT" "$sorted" 2>/dev/null || mv -n "$sorted.$DC_ATTEMPT" "$sorted"; } &&
            rm -f "$sorted.$DC_ATTEMPT" && sync "${sorted%/*}" "$DC_SPOOL"
        statuses[3]=$?
    fi
    finish " on $name${4:+, bytes $4 to $((${4-0} + ${5-0}))}" reading "${statuses[0]}" 'the mapper' "${statuses[1]}" \
        'the combiner' "${statuses[2]}" "${partitioner:+the partitioner or }storing the output" "${statuses[3]}"
}

# The mappers have counted already, unless a partitioner was to see their lines.
run_reducer() {
    case $1 in
    count) add "$([ -z "${partitioner-}" ] && echo sum || echo count)" final ;;
    sum) add sum final ;;
    *) user "$1" ;;
    esac
}

# reduce_range NUMBER MAPPERS
reduce_range() {
    local bounds=ranges
    [ -z "$partitioner" ] || bounds=partitions
    [ -x "$dcrun" ] || dcrun=dcrun
    describe_task r "$1"
    "$dcrun" --dc-shuffle "$DC_SPOOL/map" "$2" "$reducers" "$1" "${sort_by-key}" $bounds | run_reducer "$reducer"
    finish " in reducer $1" reading "${PIPESTATUS[0]}" 'the reducer' "${PIPESTATUS[1]}"
}

# reduce REDUCER
reduce() {
    local partitioner=
    hadoop task_ismap mapred_task_is_map false
    hadoop task_partition mapred_task_partition 0
    hadoop job_reduces mapred_reduce_tasks 1
    by_key | run_reducer "$1" | cat
    finish '' sort "${PIPESTATUS[0]}" 'the reducer' "${PIPESTATUS[1]}" 'writing the output' "${PIPESTATUS[2]}"
}
