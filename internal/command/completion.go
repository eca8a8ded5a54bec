package command

import (
	"context"
	"embed"
	"fmt"
	"os"

	"github.com/urfave/cli/v3"
)

// scripts get their candidates from the cli package, through completionRequest.
// The package's own Bash script evaluates the whole line, so a Tab after "locker run -- job >" can
// start the job.
//
//go:embed completion
var scripts embed.FS

// completing is the variable with which the scripts enable the flag --generate-shell-completion.
// Without it, that flag can be an argument of run's child.
const completing = "LOCKER_COMPLETING"

const completionFlag = "--generate-shell-completion"

func isCompletionRequest(args []string) bool {
	return os.Getenv(completing) != "" && len(args) > 0 && args[len(args)-1] == completionFlag
}

// completionRequest reduces a script's arguments to the command's name, a "-" if flags are wanted,
// and completionFlag. It does not parse them, because Bash splits a URL into several words.
func completionRequest(root *cli.Command, args []string) (request []string) {
	typed := args[:len(args)-1]
	if name := namedCommand(root, typed); name != "" {
		request = append(request, name)
	}
	if len(typed) > 0 && typed[len(typed)-1] == "-" {
		request = append(request, "-")
	}
	return append(request, completionFlag)
}

func completionCommand() *cli.Command {
	return &cli.Command{
		Name:      "completion",
		Usage:     "print a shell completion script",
		ArgsUsage: "bash|zsh|fish",
		Description: `Examples:
  locker completion bash >/etc/bash_completion.d/locker
  locker completion zsh >"${fpath[1]}/_locker"
  locker completion fish >~/.config/fish/completions/locker.fish`,
		ShellComplete: func(context.Context, *cli.Command) { fmt.Println("bash\nzsh\nfish") },
		Action: func(_ context.Context, cmd *cli.Command) error {
			script, err := scripts.ReadFile("completion/locker." + cmd.Args().First())
			if err != nil || cmd.NArg() != 1 {
				return usagef("expected bash, zsh or fish")
			}
			_, err = os.Stdout.Write(script)
			return err
		},
	}
}
