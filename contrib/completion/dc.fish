# fish completion of the dc command that this file is named after. Each command completes its own line: see
# crates/cli/src/completion.rs.
function __dc_complete
    set -l words (commandline -opc)
    set -l last (commandline -ct)
    set -l program (string replace -r '^~/' "$HOME/" -- $words[1])
    $program --complete $words[2..] "$last" 2>/dev/null </dev/null
    if test $status -eq 3
        set -l before (string match -r '^.*[=:]' -- "$last")
        set -l path (string replace -r '^.*[=:]' '' -- "$last")
        printf '%s\n' "$before"(__fish_complete_path "$path")
    end
end
complete -c (basename (status filename) .fish) -f -a '(__dc_complete)'
