# bash completion for locker
_locker() {
	local i words cur=${COMP_WORDS[COMP_CWORD]} request=()
	COMPREPLY=()
	for ((i = 2; i < COMP_CWORD; i++)); do
		if [[ ${COMP_WORDS[i]} == -- ]]; then
			((COMP_CWORD == i + 1)) && COMPREPLY=($(compgen -c -- "$cur"))
			return
		fi
	done
	request=("${COMP_WORDS[@]:1:COMP_CWORD-1}")
	[[ $cur == -* ]] && request+=(-)
	words=$(LOCKER_COMPLETING=1 "${COMP_WORDS[0]}" "${request[@]}" --generate-shell-completion 2>/dev/null | cut -d: -f1)
	COMPREPLY=($(compgen -W "$words" -- "$cur"))
}
complete -o default -F _locker locker
