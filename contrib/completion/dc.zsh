#compdef dcrun dcmpiexec dcbatch dcacct dccron dcinfo dclog dcqueue dccancel dcctl dcspool dcsched dcd dcweb
# zsh completion of dc's commands. Each command completes its own line: see crates/cli/src/completion.rs.
local answer line
local -a whole keys
answer=$(${~words[1]} --complete "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null </dev/null)
case $? in
    0) ;;
    3) compset -P '*[=:]'; _files; return ;;
    *) return 1 ;;
esac
for line in ${(f)answer}; do
    line=${${${line%%$'\t'*}//\\/\\\\}//:/\\:}${${line#*$'\t'}:+:${line#*$'\t'}}
    if [[ $line == *= ]]; then keys+=("$line"); else whole+=("$line"); fi
done
_describe value whole -- keys -S ''
