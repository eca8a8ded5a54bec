# fish completion for locker
function __locker_complete
	set -l words (commandline -opc)
	set -l current (commandline -ct)
	if set -l dashes (contains -i -- -- $words)
		set -e words[1..$dashes]
		complete -C (string join ' ' -- (string escape -- $words) "$current")
		return
	end
	set -l request $words[2..] (string match -r -- '^-' $current)
	LOCKER_COMPLETING=1 $words[1] $request --generate-shell-completion 2>/dev/null | string replace : \t
end
complete -c locker -f -a '(__locker_complete)'
