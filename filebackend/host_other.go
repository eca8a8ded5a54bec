//go:build !linux && !darwin

package filebackend

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
)

// A port needs flock(2), a boot ID, and a clock that all processes share and that counts suspend.
var errPlatform = fmt.Errorf("%w: the file backend needs Linux or macOS, not %s; use a lock server",
	errors.ErrUnsupported, runtime.GOOS)

func systemBootID() (string, error)      { return "", errPlatform }
func remoteType(string) (string, error)  { return "", errPlatform }
func flock(*os.File) (bool, error)       { return false, errPlatform }
func flockShared(*os.File) (bool, error) { return false, errPlatform }
func unflock(*os.File) error             { return errPlatform }
func checkWritable(string) error         { return errPlatform }
func ownedByOther(string) (bool, error)  { return false, errPlatform }
func inheritOwner(string, *os.File)      {}

func copyOwner(*os.File, fs.FileInfo) bool { return false }

func openFile(string, int, fs.FileMode) (*os.File, error) { return nil, errPlatform }
