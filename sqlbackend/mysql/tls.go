package mysql

import (
	"errors"
	"strings"

	driver "github.com/go-sql-driver/mysql"

	"github.com/locker/locker/internal/backend/urlparam"
)

// sslModes maps the mysql client's ssl-mode to the driver's tls parameter.
var sslModes = map[string]string{
	"DISABLED": "false", "PREFERRED": "preferred", "REQUIRED": "skip-verify", "VERIFY_IDENTITY": "true",
}

// tlsParams holds the TLS parameters that the driver lacks.
type tlsParams struct {
	files urlparam.TLS
	mode  string // a value of sslModes
}

func (p *tlsParams) addTo(params urlparam.Set) {
	p.files.AddTo(params)
	params["ssl-mode"] = func(value string) error {
		if p.mode = sslModes[strings.ToUpper(value)]; p.mode == "" {
			return errors.New("must be DISABLED, PREFERRED, REQUIRED or VERIFY_IDENTITY")
		}
		return nil
	}
}

func (p *tlsParams) apply(config *driver.Config) (err error) {
	if p.mode != "" {
		if config.TLSConfig != "" {
			return errors.New("URL parameters tls and ssl-mode cannot be combined")
		}
		config.TLSConfig = p.mode
	}
	config.TLS = nil // the driver derives it again, now for the right host
	if p.files != (urlparam.TLS{}) {
		config.AllowFallbackToPlaintext = false
		config.TLS, err = p.files.Config()
	}
	return err
}
