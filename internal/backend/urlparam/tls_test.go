package urlparam_test

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/locker/locker/internal/backend/urlparam"
	"github.com/locker/locker/internal/test/servertest"
)

func TestReloaderUsesTheLastCompleteFiles(t *testing.T) {
	dir := t.TempDir()
	files := urlparam.TLS{CA: filepath.Join(dir, "ca"), Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	old, oldKey := servertest.Certificate(t)
	renewed, renewedKey := servertest.Certificate(t)
	for path, content := range map[string][]byte{files.CA: old, files.Cert: old, files.Key: oldKey} {
		servertest.Must(t, os.WriteFile(path, content, 0o600))
	}
	current, err := files.Reloader()
	servertest.Must(t, err)

	halfChain := slices.Concat(renewed, old[:len(old)/2])
	for _, step := range []struct {
		name, path       string
		content          []byte // nil removes the file
		wantCA, wantCert []byte
	}{
		{"empty CA", files.CA, []byte{}, old, old},
		{"half a bundle", files.CA, halfChain, old, old},
		{"key before its certificate", files.Key, renewedKey, old, old},
		{"new CA", files.CA, renewed, renewed, old},
		{"half a chain", files.Cert, halfChain, renewed, old},
		{"new pair", files.Cert, renewed, renewed, renewed},
		{"no key", files.Key, nil, renewed, renewed},
		{"no CA", files.CA, nil, renewed, renewed},
	} {
		servertest.Must(t, os.Remove(step.path))
		if step.content != nil {
			servertest.Must(t, os.WriteFile(step.path, step.content, 0o600))
		}
		config := current()
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(step.wantCA)
		if !config.RootCAs.Equal(roots) {
			t.Errorf("%s: the wrong authorities are trusted", step.name)
		}
		if want, _ := pem.Decode(step.wantCert); !bytes.Equal(config.Certificates[0].Certificate[0], want.Bytes) {
			t.Errorf("%s: the wrong certificate is presented", step.name)
		}
	}
}
