package mysql

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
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

	forbidsKeyRetrieval bool // allowPublicKeyRetrieval=false
}

func (p *tlsParams) addTo(params urlparam.Set) {
	p.files.AddTo(params)
	params["ssl-mode"] = p.setMode
	params["sslMode"] = p.setMode
	params["allowPublicKeyRetrieval"] = p.setKeyRetrieval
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

func (p *tlsParams) setKeyRetrieval(value string) error {
	switch strings.ToLower(value) {
	case "true", "yes", "1":
	case "false", "no", "0":
		p.forbidsKeyRetrieval = true
	default:
		return errors.New("must be true or false")
	}
	return nil
}

var errKeyRetrieval = errors.New("allowPublicKeyRetrieval=false needs TLS, or the driver would still fetch the server's key: " +
	"make ssl-mode=REQUIRED the URL's only TLS parameter, or ssl-mode=VERIFY_CA&ca=<file> to verify the server too; " +
	"if the server has no TLS, remove allowPublicKeyRetrieval, and trust the network with the password")

// mayFetchKey reports whether a login could ask for the server's RSA key over the network. Someone who
// replied with another key could then read the password.
func mayFetchKey(config *driver.Config) bool {
	mayBePlain := config.TLSConfig == sslModes["DISABLED"] || prefersTLS(config)
	hasKey := config.ServerPubKey != ""
	return config.Net == "tcp" && mayBePlain && !hasKey
}

// prefersTLS reports whether a connection uses TLS only if the server offers it.
func prefersTLS(config *driver.Config) bool {
	if config.TLS != nil { // apply has loaded files
		return false
	}
	return config.TLSConfig == sslModes["PREFERRED"] || config.AllowFallbackToPlaintext
}

// explainHandshake adds the remedy to an error of Connect, if it comes from the TLS handshake.
func explainHandshake(err error) error {
	// Most errors of package tls have no type. Only in the handshake does the driver pass on a failed
	// read, which it otherwise reports as ErrInvalidConn.
	op, isNet := errors.AsType[*net.OpError](err)
	refused := isNet && op.Op == "remote error" || strings.HasPrefix(err.Error(), "tls: ")
	cutOff := isNet && op.Op == "read" || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	if !refused && !cutOff {
		return err
	}
	return fmt.Errorf("the server offers TLS, but the handshake failed: %w; if that persists, update the server's TLS, "+
		"or make ssl-mode=DISABLED the URL's only TLS parameter to connect without encryption", err)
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
		if config.TLSConfig == "" && config.Net == "tcp" { // MySQL's clients do not encrypt a socket either
			config.TLSConfig = sslModes["PREFERRED"]
		}
		if p.forbidsKeyRetrieval && mayFetchKey(config) {
			return errKeyRetrieval
		}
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
