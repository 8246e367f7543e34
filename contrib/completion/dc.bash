# bash completion of dc's commands. Each command completes its own line: see crates/cli/src/completion.rs.
_dc() {
    local line=${COMP_LINE:0:COMP_POINT} words answer status candidate
    # COMP_WORDS is also split at = and :, which are part of options and values.
    read -ra words <<<"$line"
    [[ $line != *[[:space:]] ]] || words+=("")
    answer=$("${1/#\~\//$HOME/}" --complete "${words[@]:1}" 2>/dev/null </dev/null) status=$?
    COMPREPLY=()
    [[ $status -ne 3 ]] || compopt -o bashdefault -o default
    [[ $status -eq 0 && -n $answer ]] || return 0
    # bash replaces only $2, the part after the last = or :.
    local kept=$((${#words[-1]} - ${#2}))
    while IFS=$'\t' read -r candidate _; do
        [[ $candidate != *= ]] || compopt -o nospace
        printf -v candidate %q "${candidate:kept}"
        COMPREPLY+=("${candidate//\\,/,}")
    done <<<"$answer"
}
complete -F _dc dcrun dcmpiexec dcbatch dcacct dccron dcinfo dclog dcqueue dccancel dcctl dcspool dcsched dcd dcweb
