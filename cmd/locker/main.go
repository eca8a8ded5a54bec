// Command locker runs a command under a distributed lock. It also shows and breaks locks, reports
// on jobs, and checks and measures lock servers. Run "locker help" or see docs/command.md.
package main

import "github.com/locker/locker/internal/command"

func main() { command.Main() }
