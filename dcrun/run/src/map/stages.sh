# shellcheck shell=bash
# The stages of dcrun --map, --combine and --reduce. A rank calls map_piece, the merge calls reduce.
# dcrun sets end_input and end_output, the filters at the ends of a piece; dcrun, its own path; sort_by; and scheduler,
# an address, if the mappers' output stays on their nodes.
# shellcheck disable=SC2154
set -o pipefail

# Runs a command of the user's. A failure anywhere in its pipeline counts, except SIGPIPE as before `head`.
user() {
    # The line below must not complete a command that lacks its end.
    [ -z "$("$BASH" -O extglob -n -c "$1" 2>&1)" ] || { "$BASH" -o pipefail -c "$1" bash "${@:2}"; return; }
    "$BASH" -o pipefail -c "$1"$'\n''set -- $? "${PIPESTATUS[-1]}"; [ "$1 $2" = "141 0" ] || exit "$1"' bash "${@:2}"
}

# dc_program NAME: prints where this node has a program that dcrun has sent. The original may need the files beside it.
dc_program() {
    local copy=$DC_BCAST_DIR/${1##*/}
    if cmp -s -- "$1" "$copy"; then printf %s "$1"; else printf %s "$copy"; fi
}

# Passes its input on to standard error, except the lines for Hadoop's reporter, and prints the sum of each counter.
# awk holds its input back, so it starts only at the first such line.
add_counters() {
    local LC_ALL=C line
    while IFS= read -r line && [[ $line != reporter:* ]]; do printf '%s\n' "$line" >&2; done
    [[ $line = reporter:* ]] || { printf %s "$line" >&2; return; }
    { printf '%s\n' "$line"; cat; } | LC_ALL=C awk -v whose="$1" '
        /^reporter:status:/ { next }
        /^reporter:counter:.*,.*, *[-+]?[0-9]+[ \r]*$/ {
            match($0, /,[^,]*$/)
            sums[substr($0, 18, RSTART - 18)] += substr($0, RSTART + 1)
            next
        }
        { print | "cat >&2" }
        END { for (name in sums) printf "dc: counter of %s: %s = %.0f\n", whose, name, sums[name] }'
}

# with_counters WHOSE COMMAND...: only a command that succeeds has its counters printed.
with_counters() {
    local sums
    { sums=$("${@:2}" 2>&1 >&3 3>&- | add_counters "$1" 3>&-); } 3>&1 || exit
    [ -z "$sums" ] || printf '%s\n' "$sums" >&2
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

# rclone_name URL [public]: prints what rclone calls an object in a store.
rclone_name() {
    case ${2-}:$1 in
    public:s3://*) printf %s ":s3:${1#s3://}" ;;
    public:gs://*) printf %s ":gcs,anonymous:${1#gs://}" ;;
    :s3://*) printf %s ":s3,env_auth:${1#s3://}" ;;
    :gs://*) printf %s ":gcs,env_auth:${1#gs://}" ;;
    *) printf %s "${1#rclone:}" ;;
    esac
}

# has_keys URL: whether the user's variables or files say how to sign in to the store.
has_keys() {
    case $1 in
    s3://*)
        [ -n "${!AWS_ACCESS_KEY*}${!AWS_PROFILE*}${!AWS_WEB_IDENTITY*}${!AWS_CONTAINER*}${RCLONE_S3_PROFILE-}${RCLONE_S3_ENV_AUTH-}" ] ||
            grep -q -s -i -E '^ *(aws_access_key|credential_|role_arn|sso_)' \
                "${AWS_SHARED_CREDENTIALS_FILE:-$HOME/.aws/credentials}" "${AWS_CONFIG_FILE:-$HOME/.aws/config}"
        ;;
    gs://*) [[ -n ${GOOGLE_APPLICATION_CREDENTIALS-}${!RCLONE_GCS_*} || -e ~/.config/gcloud/application_default_credentials.json ]] ;;
    esac
}

# is_public URL: whether the store answers without keys. Status 3 is the answer that there is no such directory.
is_public() {
    rclone lsjson --stat --no-mimetype --retries=1 -- "$(rclone_name "$1" public)" &>/dev/null </dev/null || [ $? = 3 ]
}

# run_rclone URL ARGUMENT...: the object takes the place of the argument {}, or comes last.
run_rclone() (
    local endpoint=${RCLONE_S3_ENDPOINT:-${AWS_ENDPOINT_URL_S3:-${AWS_ENDPOINT_URL-}}} name words=("${@:2}")
    name=$(rclone_name "$1")
    if [[ $1 = s3://* && -n $endpoint ]]; then
        export RCLONE_S3_ENDPOINT=$endpoint RCLONE_S3_PROVIDER=${RCLONE_S3_PROVIDER:-Other}
    fi
    # A cloud's machine may have keys of its own. Elsewhere the search for those is slow, so it comes last.
    if [ "$2" != moveto ] && ! has_keys "$1" && is_public "$1"; then
        name=$(rclone_name "$1" public)
    fi
    if [ "${3-}" = '{}' ]; then words=("$2" -- "$name" "${@:4}"); else words+=(-- "$name"); fi
    TZ=UTC RCLONE_LOG_LEVEL=${RCLONE_LOG_LEVEL:-ERROR} exec rclone "${words[@]}"
)

# describe FILE|URL FORMAT: prints a file's figures as stat does, or an object's size and time.
describe() {
    [[ $1 != /* ]] || { stat --dereference --format="$2" "$1"; return; }
    [[ $(run_rclone "$1" lsjson --stat --no-mimetype) =~ \"Size\":\ *([0-9]+).*\"ModTime\":\ *\"([-0-9T:]{19}) ]] &&
        echo "${BASH_REMATCH[1]} ${BASH_REMATCH[2]}"
}

# meeting_directory STEM: prints a private directory of this user, with a random name if another user has taken STEM.
meeting_directory() {
    local found
    mkdir -m 700 "$1" 2>/dev/null
    for found in "$1" "$1".*; do
        [[ ! -d $found || ! -O $found || -L $found ]] || { printf %s "$found"; return; }
    done
    mktemp -d "$1.XXXXXXXXXXXX"
}

# fetch URL: prints the path of a current copy in this node's cache, from which files go after a week without use.
fetch() {
    local cache=${DC_MAP_CACHE:-/var/tmp} copy
    (umask 077 && mkdir -p "$cache") || return
    [[ -O $cache && ! -k $cache && ! -L $cache ]] || cache=$(meeting_directory "$cache/dc-map-cache-$UID") || return
    copy=$cache/dc-$(printf %s "$1" | sha256sum | head -c 32)
    exec 9>"$copy.lock" && flock 9 || return
    find "$cache" -maxdepth 1 -name 'dc-*.lock' -mtime +7 | while read -r old; do rm -f "${old%.lock}"{,.version,.new,.lock}; done
    case $1 in
    rclone:* | s3://* | gs://*)
        # An upload may keep its file's date, and a store may lack checksums, so both are compared.
        [ ! -f "$copy" ] || RCLONE_CHECKSUM=true run_rclone "$1" copyto {} "$copy" || return
        run_rclone "$1" copyto {} "$copy" && [ -f "$copy" ] || return
        ;;
    *) download "$1" "$copy" || return ;;
    esac
    printf %s "$copy"
}

# read_bytes FILE|URL [OFFSET BYTES]
read_bytes() {
    if [ "${3-}" = 0 ]; then
        return
    elif [[ $1 = /* ]]; then
        dd if="$1" iflag=skip_bytes,count_bytes skip="${2:-0}" ${3:+count=$3} bs=128K status=none
    else
        run_rclone "$1" cat ${3:+--offset=$2 --count=$3}
    fi
}

# read_bgzip FILE BYTES HEADER_BYTES BLOCKS_OFFSET BLOCKS_BYTES SKIPPED. All blocks are read, for their checksums.
read_bgzip() {
    [ "$3" = 0 ] || may_be_cut gzip -dc <"$1" | head -c "$3" || return
    read_bytes "$1" "$4" "$5" | gzip -dc | { dd iflag=skip_bytes,count_bytes,fullblock skip="$6" count="$2" bs=128K status=none && cat >/dev/null; }
}

# read_piece FILE NAME, and the arguments of map_piece from OFFSET on.
read_piece() {
    if [ -n "$reader" ]; then
        # shellcheck disable=SC2094
        user "$reader" "$1" <"$1"
        return
    fi
    case ${8-}:$2 in
    bgzip:*) read_bgzip "$1" "$4" "$7" "${@:9}" ;;
    *.gz) read_bytes "$1" | gzip -dc ;;
    *.bz2) read_bytes "$1" | bzip2 -dc ;;
    *.xz) read_bytes "$1" | xz -dc ;;
    *.zst) read_bytes "$1" | zstd -dc ;;
    *) read_bytes "$1" 0 "${7:-0}" && read_bytes "$1" "${3-}" "${4-}" ;;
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

# deliver FILE: passes a subtask's output on, or keeps it for the store.
deliver() {
    if [ -z "$output" ]; then cat; else cat >"$1"; fi
}

# upload FILE NUMBER COUNT: the name tells a reader how many parts there must be.
upload() {
    local part
    printf -v part 'part-%07d-of-%07d' "$2" "$3"
    run_rclone "$output/$part" moveto --ignore-times "$1"
}

# store FILE: sorts the lines for the reducers, or else delivers them.
store() {
    if [ "$reducers" = 0 ]; then
        deliver "$1"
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

# map_part MAPPER COMBINER OFFSET BYTES NUMBER: maps one piece of a decompressor's output.
map_part() {
    # A mapper may name files by its number, so no other mapper of the job has the same.
    DC_SUBTASK=$((DC_SUBTASK + $5 * DC_SUBTASKS_TOTAL))
    describe_task m "$DC_SUBTASK"
    hadoop map_input_start map_input_start "$3"
    hadoop map_input_length map_input_length "$4"
    # The piece is a file, which a mapper that opens /dev/stdin would read from its beginning again.
    may_be_cut cat | user "$1" | combine "$2"
    finish " on $name, unpacked bytes $3 to $(($3 + $4))" reading "${PIPESTATUS[0]}" 'the mapper' "${PIPESTATUS[1]}" \
        'the combiner' "${PIPESTATUS[2]}"
}

# map_stream MAPPER COMBINER PIECE_BYTES RECORDS HEADER
map_stream() {
    local script
    script="set -o pipefail; sort_by=${sort_by-}; $(declare -p name end_output reducers; declare -f); map_part \"\$@\""
    "$dcrun" --dc-map-stream "$workers" "${@:3}" "$BASH" -c "$script" map "$1" "$2"
}

# commit_output FILE: makes the whole output of a mapper available.
commit_output() {
    if [ "$reducers" = 0 ]; then
        [ -z "$output" ] || upload "$1" "$DC_SUBTASK" "$DC_SUBTASKS_TOTAL"
    elif [ -n "$scheduler" ]; then
        # The scheduler knows which attempt counts, and compares this result with that of a lost one.
        sync "$1" "${1%/*}" "$DC_SPOOL" && cksum <"$1"
    else
        # The first whole output stays, so that all reducers read the same. Some releases of mv fail if they skip.
        sync "$1" && { ln "$1" "${1%.*}" 2>/dev/null || [ -e "${1%.*}" ] || mv -n "$1" "${1%.*}" || [ -e "${1%.*}" ]; } &&
            rm -f "$1" && sync "${1%/*}" "$DC_SPOOL"
    fi
}

# map_piece MAPPER COMBINER FILE [OFFSET BYTES SIZE MTIME [HEADER_BYTES [HOW]]]
# map_piece MAPPER COMBINER reducer NUMBER MAPPERS
# FILE is an absolute path, a URL, or a path in the job's directory.
# HOW is "bgzip BLOCKS_OFFSET BLOCKS_BYTES SKIPPED" or "stream PIECE_BYTES RECORDS HEADER".
map_piece() {
    local reader=${DC_MAP_READER-} reducers=${DC_MAP_REDUCERS-0} partitioner=${DC_MAP_PARTITIONER-} reducer=${DC_MAP_REDUCER-}
    local output=${DC_MAP_OUTPUT-} workers=${DC_MAP_WORKERS-1} kept=$DC_SPOOL/map/sorted-$DC_SUBTASK.$DC_ATTEMPT
    local sent=${DC_MAP_SENT-}
    unset DC_MAP_{SCRIPT,SENT,READER,REDUCERS,PARTITIONER,REDUCER,SORT,OUTPUT,WORKERS}
    [ -x "$dcrun" ] || dcrun=dcrun
    [ -z "${DC_BCAST_DIR-}" ] || export -f dc_program
    [ "$reducers$output" = 0 ] || { mkdir -p "${kept%/*}" && rm -f "${kept%.*}".*; } || exit
    if [ "$3" = reducer ]; then
        with_counters "subtask $DC_SUBTASK" reduce_range "$4" "$5"
    else
        with_counters "subtask $DC_SUBTASK" map_range "$@"
    fi
}

map_range() {
    local file=$3 ending=$3 format='%s %Y' known=${6:+$6 $7} statuses name found before=
    printf -v name %q "$DC_MAP_FILE"
    [[ $file != file://* ]] || { file=/${file#file://*/} && printf -v file %b "${file//%/\\x}"; }
    [[ $file != map/* ]] || file=$DC_SPOOL/$file format=%s known=$6
    if [[ $file = /* ]]; then
        if [[ ! -e $file || ${sent-} = *$'\n'"$file"$'\n'* ]] && [ -e "${DC_BCAST_DIR:-/nonexistent}/${file##*/}" ]; then
            file=$DC_BCAST_DIR/${file##*/} format=%s known=${6-}
        fi
        [ -e "$file" ] || exit 66
    elif [[ -z $known || -n $reader ]]; then
        file=$(fetch "$3") ending=${3%%[?#]*} format=%s known=${6-} || finish " on $HOSTNAME" "fetching $name" $?
    fi
    describe_task m "$DC_SUBTASK"
    hadoop map_input_file map_input_file "$DC_MAP_FILE"
    hadoop map_input_start map_input_start "${4:-0}"
    hadoop map_input_length map_input_length "${5:-$(describe "$file" %s)}"
    [[ $3 != /* ]] || before=$(describe "$file" '%s %y')
    if [ "${9-}" = stream ]; then
        may_be_cut read_piece "$file" "$ending" | map_stream "$1" "$2" "${@:10}" | store "$kept"
        statuses=("${PIPESTATUS[@]:0:2}" 0 "${PIPESTATUS[2]}")
    else
        may_be_cut read_piece "$file" "$ending" "${@:4}" | user "$1" | combine "$2" | store "$kept"
        statuses=("${PIPESTATUS[@]}")
    fi
    found=$(describe "$file" "$format") || finish " on $HOSTNAME" "looking for $name" 1
    if [[ -n $known && $found != "$known" || -n $before && $before != "$(describe "$file" '%s %y')" ]]; then
        echo "dc: $name has changed since the job began, or on $HOSTNAME is a copy with another size or date" >&2
        exit 1
    fi
    if [ "${statuses[*]}" = '0 0 0 0' ]; then
        commit_output "$kept"
        statuses[3]=$?
    fi
    finish " on $name${4:+, bytes $4 to $((${4:-0} + ${5:-0}))}" reading "${statuses[0]}" 'the mapper' "${statuses[1]}" \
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
    local bounds=ranges address=$scheduler statuses
    [ -z "$partitioner" ] || bounds=partitions
    # The submitting host may have used a socket of its own.
    [[ -z $scheduler || -z ${DC_VOUCH-} ]] || address=${DC_VOUCH%% *}
    describe_task r "$1"
    "$dcrun" --dc-shuffle "$DC_SPOOL/map" "$2" "$reducers" "$1" "${sort_by-key}" $bounds ${address:+"$address"} |
        run_reducer "$reducer" | deliver "$kept"
    statuses=("${PIPESTATUS[@]}")
    if [[ -n $output && ${statuses[*]} = '0 0 0' ]]; then
        upload "$kept" "$1" "$reducers"
        statuses[2]=$?
    fi
    finish " in reducer $1" reading "${statuses[0]}" 'the reducer' "${statuses[1]}" 'storing the output' "${statuses[2]}"
}

# reduce REDUCER
reduce() {
    with_counters 'the reducer' reduce_all "$1"
}

reduce_all() {
    local partitioner=
    hadoop task_ismap mapred_task_is_map false
    hadoop task_partition mapred_task_partition 0
    hadoop job_reduces mapred_reduce_tasks 1
    by_key | run_reducer "$1" | cat
    finish '' sort "${PIPESTATUS[0]}" 'the reducer' "${PIPESTATUS[1]}" 'writing the output' "${PIPESTATUS[2]}"
}
