package servertest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The credentials of a private S3 server.
const (
	s3AccessKey = "dummy"
	s3SecretKey = "dummy-secret"
)

// IsolateAWS gives this process and its children the credentials of [StartS3]. It keeps the AWS SDK
// from reading the user's configuration or asking a metadata service.
func IsolateAWS() error {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			if err := os.Unsetenv(name); err != nil {
				return err
			}
		}
	}
	return errors.Join(
		os.Setenv("AWS_ACCESS_KEY_ID", s3AccessKey),
		os.Setenv("AWS_SECRET_ACCESS_KEY", s3SecretKey),
		os.Setenv("AWS_EC2_METADATA_DISABLED", "true"),
		os.Setenv("AWS_CONFIG_FILE", os.DevNull),
		os.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull),
		os.Setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1"), // for a client that names no endpoint
	)
}

// StartS3 starts a private versitygw with the bucket test. The caller stops it.
func StartS3(ctx context.Context) (*Server, error) {
	program, err := lookPath("make bin/versitygw, and add bin to PATH", "versitygw")
	if err != nil {
		return nil, err
	}
	var health string
	s, err := start(ctx, kind{
		name: "s3",
		prepare: func(dir string, port int) ([]string, error) {
			// The path is unique, so that another server on the port does not look ready.
			addr, path, data := fmt.Sprintf("127.0.0.1:%d", port), "/"+filepath.Base(dir), filepath.Join(dir, "data")
			health = "http://" + addr + path
			return []string{
				program, "--port", addr, "--access", s3AccessKey, "--secret", s3SecretKey, "--health", path,
				"--keep-alive", "--quiet", "posix", "--io-buffer-size", "4096", data,
			}, os.Mkdir(filepath.Join(data, "test"), 0o755)
		},
		ready: func(ctx context.Context, _ string) error {
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, health, nil)
			if err != nil {
				return err
			}
			req.Close = true
			reply, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer reply.Body.Close()
			if reply.StatusCode != http.StatusOK {
				return fmt.Errorf("health check: %s", reply.Status)
			}
			return nil
		},
	})
	if err != nil {
		return nil, err
	}
	s.URL = "s3://test?endpoint=http://" + s.Addr
	return s, nil
}

// S3 starts a server that is stopped when the test ends. It skips the test if versitygw is missing.
func S3(tb testing.TB) *Server {
	tb.Helper()
	return use(tb, "s3", StartS3)
}
