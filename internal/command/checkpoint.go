package command

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	jobs "github.com/locker/locker/job"
)

const checkpointHelp = `Saves a job's progress. Call it from a command that "locker run" has started
with --record, --recover or --once-per. If that run does not succeed, the
next one of its period gets VALUE in LOCKER_RESUME. VALUE is up to 48 KiB,
and an empty one discards the checkpoint.

The request goes to the supervising locker process, through the socket that
LOCKER_SOCKET names, so it needs no URL. During an outage it waits for up to
a minute. The exit code is 0 once the checkpoint is stored, and 76 if the
run has ended or a later one has begun. The job must then stop.

Example:
  locker checkpoint -- "$page" || exit`

// socketVariable names the Unix socket on which run saves its child's checkpoints.
const socketVariable = "LOCKER_SOCKET"

// A connection carries one saveRequest and one saveReply, as JSON. A client that dies halfway
// therefore saves nothing. The two ends can be different releases.
type (
	saveRequest struct {
		Checkpoint []byte `json:"checkpoint"`
	}
	saveReply struct {
		Code  int    `json:"code"` // for the client to exit with
		Error string `json:"error,omitzero"`
	}
)

func checkpointCommand() *cli.Command {
	return &cli.Command{
		Name:        "checkpoint",
		Usage:       "save progress from inside a job",
		ArgsUsage:   "VALUE",
		Description: checkpointHelp,
		Action: func(ctx context.Context, cmd *cli.Command) error {
			value, socket := cmd.Args().First(), os.Getenv(socketVariable)
			switch {
			case cmd.NArg() != 1:
				return usagef("expected one value; put it in quotes")
			case len(value) > jobs.MaxCheckpoint:
				return usagef("the checkpoint has %d bytes: the limit is %d", len(value), jobs.MaxCheckpoint)
			case socket == "":
				return usagef("%s is not set; start the job with locker run --record", socketVariable)
			}
			reply, err := requestSave(ctx, socket, []byte(value))
			switch {
			case errors.Is(err, fs.ErrPermission):
				return usagef("%v; only the user who runs locker can save a checkpoint", err)
			case err != nil:
				reply = saveReply{exitLost, fmt.Sprintf("the run has ended, or its socket is out of reach: %v", err)}
			case reply.Code == exitOK:
				return nil
			}
			printMessage("%s", reply.Error)
			return exitError(reply.Code)
		},
	}
}

// protectCheckpoint puts "--" before a checkpoint that the parser would take for an unknown flag. A
// checkpoint is data, such as a cursor in base64, and may start with a dash only now and then.
func protectCheckpoint(root *cli.Command, args []string) []string {
	if namedCommand(root, args) != "checkpoint" || slices.Contains(args, "--") {
		return args
	}
	last := len(args) - 1
	if !strings.HasPrefix(strings.TrimSpace(args[last]), "-") || findFlag(root, flagName(args[last])) != nil {
		return args
	}
	return slices.Concat(args[:last], []string{"--"}, args[last:])
}

func requestSave(ctx context.Context, socket string, checkpoint []byte) (reply saveReply, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return reply, err
	}
	defer conn.Close()
	if err := json.NewEncoder(conn).Encode(saveRequest{checkpoint}); err != nil {
		return reply, err
	}
	err = json.NewDecoder(conn).Decode(&reply)
	return reply, err
}

// serveCheckpoints saves the checkpoints that arrive on a new socket, one at a time. Each child has
// its own socket, so that a process that recovery has left behind cannot save for the command.
func serveCheckpoints(run *jobs.Run) (socket string, stop func(), err error) {
	listener, err := listenInPrivate()
	if err != nil {
		return "", nil, fmt.Errorf("cannot create a socket for checkpoints; set TMPDIR: %w", err)
	}
	socket = listener.Addr().String()
	stopServing := background(func(ctx context.Context) {
		defer listener.Close() // after a failure, clients must not wait in the backlog
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serveSave(ctx, conn, run)
		}
	})
	return socket, func() {
		_ = listener.Close()
		stopServing()
		_ = os.Remove(filepath.Dir(socket))
	}, nil
}

func serveSave(ctx context.Context, conn net.Conn, run *jobs.Run) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var request saveRequest
	if json.NewDecoder(conn).Decode(&request) != nil {
		return
	}
	var reply saveReply
	if err := run.Save(ctx, request.Checkpoint); err != nil {
		reply = saveReply{exitUnavailable, describe(err)}
		if errors.Is(err, locker.ErrStaleToken) || run.Lock.Err() != nil {
			reply.Code = exitLost
		}
	}
	_ = json.NewEncoder(conn).Encode(reply) // the client may be gone
}

// listenInPrivate listens in a new directory that only this user can enter. It tries several
// places, because TMPDIR can be too long for a socket's address, and a container's /tmp read-only.
func listenInPrivate() (_ net.Listener, first error) {
	temp, _ := filepath.Abs(os.TempDir()) // the job may change its directory
	for _, parent := range []string{temp, "/tmp", "/dev/shm"} {
		dir, err := os.MkdirTemp(parent, "locker-run-")
		if err != nil {
			first = cmp.Or(first, err)
			continue
		}
		listener, err := new(net.ListenConfig).Listen(context.Background(), "unix", filepath.Join(dir, "socket"))
		if err == nil {
			return listener, nil
		}
		first = cmp.Or(first, err)
		_ = os.Remove(dir)
	}
	return nil, first
}
