#compdef locker
_locker() {
	local -a request candidates
	local dashes=${words[(i)--]}
	if ((dashes < CURRENT)); then
		shift $dashes words
		((CURRENT -= dashes))
		_normal
		return
	fi
	((CURRENT > 2)) && request=($words[2,CURRENT-1])
	[[ $PREFIX == -* ]] && request+=(-)
	candidates=(${(f)"$(LOCKER_COMPLETING=1 $words[1] $request --generate-shell-completion 2>/dev/null)"})
	_describe locker candidates || _files
}
if [[ $funcstack[1] == _locker ]]; then
	_locker "$@"
else
	compdef _locker locker
fi
