package urlparam

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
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

// Config loads the files. Without a CA file it trusts the system's authorities.
func (t *TLS) Config() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: t.ServerName, InsecureSkipVerify: t.SkipVerify}
	if t.CA != "" {
		pem, err := os.ReadFile(t.CA)
		if err != nil {
			return nil, fmt.Errorf("URL parameter ca: %w", withoutPath(err))
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, errors.New("URL parameter ca: the file contains no PEM certificate")
		}
	}
	if (t.Cert == "") != (t.Key == "") {
		return nil, errors.New("URL parameters cert and key must be given together")
	}
	if t.Cert != "" {
		pair, err := tls.LoadX509KeyPair(t.Cert, t.Key)
		if err != nil {
			return nil, fmt.Errorf("URL parameters cert and key: %w", withoutPath(err))
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// withoutPath drops the file name from err, in case a private key was pasted in its place.
func withoutPath(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}
	return err
}
