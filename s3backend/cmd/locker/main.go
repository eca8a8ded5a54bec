// Command locker is the program in github.com/locker/locker/cmd/locker, plus s3:// URLs. It is in this
// module so that only its users download the AWS SDK.
package main

import (
	"github.com/locker/locker/internal/command"

	_ "github.com/locker/locker/s3backend"
)

func main() { command.Main() }
