package urlparam

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
)

// TLS holds the TLS parameters of a URL. It is the zero value if none was given.
type TLS struct {
	CA, Cert, Key string // paths of PEM files
	ServerName    string
	SkipVerify    bool
}

// AddTo adds the TLS parameters to s.
func (t *TLS) AddTo(s Set) {
	s["ca"] = String(&t.CA)
	s["cert"] = String(&t.Cert)
	s["key"] = String(&t.Key)
	s["server_name"] = String(&t.ServerName)
	s["skip_verify"] = Bool(&t.SkipVerify)
}

// Config loads the files once. Connections should get their configuration from [TLS.Reloader].
func (t *TLS) Config() (*tls.Config, error) {
	current, err := t.Reloader()
	if err != nil {
		return nil, err
	}
	return current(), nil
}

// Reloader loads the files, and returns a function to call for each connection. That function reads
// them again, and returns a configuration that the caller may change. While a file is missing or
// half-written, or the key does not match the certificate, it uses what it last loaded.
//
// Without a CA file, the configuration trusts the system's authorities.
func (t *TLS) Reloader() (current func() *tls.Config, err error) {
	r := &reloader{params: *t}
	if err := cmp.Or(r.loadCA(os.ReadFile), r.loadPair(os.ReadFile)); err != nil {
		return nil, err
	}
	return r.current, nil
}

// reloader keeps the last usable contents of the files.
type reloader struct {
	params TLS

	mu           sync.Mutex
	roots        *x509.CertPool    // nil without a CA file
	certificates []tls.Certificate // empty without a client certificate
}

type readFunc = func(path string) ([]byte, error)

func (r *reloader) current() *tls.Config {
	r.mu.Lock()
	defer r.mu.Unlock()
	// A failure changes nothing. If the old contents no longer work, the handshake reports that.
	_ = r.loadCA(readAgain)
	_ = r.loadPair(readAgain)
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		ServerName:         r.params.ServerName,
		InsecureSkipVerify: r.params.SkipVerify,
		RootCAs:            r.roots,
		Certificates:       r.certificates,
	}
}

func (r *reloader) loadCA(read readFunc) error {
	if r.params.CA == "" {
		return nil
	}
	bundle, err := read(r.params.CA)
	if err != nil {
		return fmt.Errorf("URL parameter ca: %w", withoutPath(err))
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return errors.New("URL parameter ca: the file contains no PEM certificate")
	}
	r.roots = roots
	return nil
}

func (r *reloader) loadPair(read readFunc) error {
	if (r.params.Cert == "") != (r.params.Key == "") {
		return errors.New("URL parameters cert and key must be given together")
	}
	if r.params.Cert == "" {
		return nil
	}
	cert, certErr := read(r.params.Cert)
	key, keyErr := read(r.params.Key)
	pair, parseErr := tls.X509KeyPair(cert, key)
	if err := cmp.Or(certErr, keyErr, parseErr); err != nil {
		return fmt.Errorf("URL parameters cert and key: %w", withoutPath(err))
	}
	r.certificates = []tls.Certificate{pair}
	return nil
}

// readAgain reads a PEM file that another process may be writing. It refuses a pipe, which could
// block, and a file that ends within a block, which would parse as a shorter chain.
func readAgain(path string) ([]byte, error) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil, errors.New("not a regular file")
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	block, rest := pem.Decode(content)
	for block != nil {
		block, rest = pem.Decode(rest)
	}
	if bytes.Contains(rest, []byte("-----BEGIN")) {
		return nil, errors.New("the last PEM block is incomplete")
	}
	return content, nil
}

// withoutPath drops the file name from err, in case a private key was pasted in its place.
func withoutPath(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}
	return err
}
