package mysql

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"

	driver "github.com/go-sql-driver/mysql"

	"github.com/locker/locker/internal/backend/urlparam"
)

// sslModes maps the mysql client's ssl-mode to the driver's tls parameter.
var sslModes = map[string]string{
	"DISABLED": "false", "PREFERRED": "preferred", "REQUIRED": "skip-verify",
	"VERIFY_CA": "true", "VERIFY_IDENTITY": "true",
}

// mariaDBModes maps the sslMode of MariaDB's JDBC driver to ssl-mode.
var mariaDBModes = map[string]string{
	"DISABLE": "DISABLED", "TRUST": "REQUIRED", "VERIFY-CA": "VERIFY_CA", "VERIFY-FULL": "VERIFY_IDENTITY",
}

// tlsParams holds the TLS parameters that the driver lacks.
type tlsParams struct {
	files urlparam.TLS
	mode  string // a key of sslModes
}

func (p *tlsParams) addTo(params urlparam.Set) {
	p.files.AddTo(params)
	params["ssl-mode"] = p.setMode
	params["sslMode"] = p.setMode
	// JDBC drivers disagree about how much "true" verifies.
	errAmbiguous := errors.New("is ambiguous: replace it with ssl-mode=REQUIRED, or with " +
		"ssl-mode=VERIFY_IDENTITY to verify the server")
	onlyFalse := func(value string) error {
		if !strings.EqualFold(value, "false") {
			return errAmbiguous
		}
		return nil
	}
	params["requireSSL"] = onlyFalse
	params["verifyServerCertificate"] = onlyFalse
	params["useSSL"] = func(value string) error {
		if err := onlyFalse(value); err != nil {
			return err
		}
		return p.setMode("DISABLED")
	}
}

func (p *tlsParams) setMode(value string) error {
	mode := strings.ToUpper(value)
	mode = cmp.Or(mariaDBModes[mode], mode)
	switch {
	case sslModes[mode] == "":
		return errors.New("must be DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY")
	case p.mode != "" && p.mode != mode:
		return errors.New("sets the TLS mode twice: keep only ssl-mode")
	}
	p.mode = mode
	return nil
}

func (p *tlsParams) apply(config *driver.Config) error {
	if p.mode != "" {
		if config.TLSConfig != "" {
			return errors.New("URL parameters tls and ssl-mode cannot be combined")
		}
		config.TLSConfig = sslModes[p.mode]
	}
	config.TLS = nil // the driver derives it again, now for the right host
	if p.mode == "VERIFY_CA" && p.files.CA == "" {
		return errors.New("ssl-mode=VERIFY_CA needs the URL parameter ca")
	}
	if p.files == (urlparam.TLS{}) {
		return nil
	}
	current, err := p.files.Reloader()
	if err != nil {
		return err
	}
	load := func() *tls.Config {
		loaded := current()
		if p.mode == "VERIFY_CA" {
			ignoreHostName(loaded)
		}
		return loaded
	}
	config.AllowFallbackToPlaintext = false
	config.TLS = load()
	return config.Apply(driver.BeforeConnect(func(_ context.Context, next *driver.Config) error {
		serverName := next.TLS.ServerName // the driver has filled in the default
		next.TLS = load()
		next.TLS.ServerName = serverName
		return nil
	}))
}

// ignoreHostName verifies only the chain, because the certificates that MySQL generates name no host.
func ignoreHostName(config *tls.Config) {
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(state tls.ConnectionState) error {
		opts := x509.VerifyOptions{Roots: config.RootCAs, Intermediates: x509.NewCertPool()}
		for _, cert := range state.PeerCertificates[1:] {
			opts.Intermediates.AddCert(cert)
		}
		_, err := state.PeerCertificates[0].Verify(opts)
		return err
	}
}
