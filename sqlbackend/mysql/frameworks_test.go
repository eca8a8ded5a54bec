package mysql

import (
	"net/url"
	"strings"
	"testing"

	"github.com/locker/locker/internal/backend/urlparam"
)

// dsnFor returns the driver's data source name for a URL with the given parameters.
func dsnFor(query string) (string, error) {
	config, err := parseURL(&url.URL{Host: "localhost", Path: "/db", RawQuery: query}, urlparam.Set{})
	if err != nil {
		return "", err
	}
	return config.FormatDSN(), nil
}

func TestFrameworkParameters(t *testing.T) {
	const plain = "tcp(localhost:3306)/db"
	const preferred = plain + "?tls=preferred"
	for _, tt := range []struct{ query, want string }{
		{"connect_timeout=30", plain + "?timeout=30s&tls=preferred"},
		{"connection_timeout=2.5", plain + "?timeout=2.5s&tls=preferred"},
		{"connect_timeout=30&timeout=1s", plain + "?timeout=1s&tls=preferred"},
		{"connect_timeout=0&max_connection_lifetime=60", preferred},
		{"read_timeout=1&write_timeout=1&strict=false&secure_auth=true", preferred},
		{"binary_prefix=true&use_unicode=0&multipleStatements=true", preferred},
		{"unix_socket=/s&username=app", "app@unix(/s)/db"},
		{"socketPath=/s&socket=/s", "unix(/s)/db"},
		{"socket=(/s)", "unix(/s)/db"},
		{"sslaccept=strict", plain + "?tls=true"},
		{"ssl_verify_cert=True&ssl_verify_identity=True", plain + "?tls=true"},
		{`ssl={"rejectUnauthorized":true}`, plain + "?tls=true"},
		{"ssl_mode=required", plain + "?tls=skip-verify"},
	} {
		if got, err := dsnFor(tt.query); err != nil || got != tt.want {
			t.Errorf("%s: got %q, %v; want %q", tt.query, got, err, tt.want)
		}
	}
}

func TestFrameworkCertificates(t *testing.T) {
	for _, tt := range []struct{ query, want string }{
		{"sslcert=a", "ca=a"},
		{"sslca=a&sslcert=b&sslkey=c", "ca=a&cert=b&key=c"},
		{"ssl_ca=a&ssl_cert=b&ssl_key=c&ssl_check_hostname=false", "ca=a&cert=b&key=c&ssl-mode=VERIFY_CA"},
	} {
		u := url.URL{RawQuery: tt.query}
		if got, err := translate(u.Query()); err != nil || got.Encode() != tt.want {
			t.Errorf("%s: got %v, %v; want %s", tt.query, got, err, tt.want)
		}
	}
}

func TestUnknownTLSValueNamesReplacement(t *testing.T) {
	for _, query := range []string{"ssl=Amazon+RDS", "ssl={}", "ssl_disabled=False", "sslaccept=strcit"} {
		if _, err := dsnFor(query); err == nil || !strings.Contains(err.Error(), "with ssl-mode") {
			t.Errorf("%s: got %v, want the advice to use ssl-mode", query, err)
		}
	}
}

func TestRefusedFrameworkParameters(t *testing.T) {
	for query := range strings.FieldsSeq(`
		conect_timeout=5 socketpath=/secret timeout=5000 connect_timeout=secret connect_timeout=-1
		host=secret port=1 database=secret read_default_file=/secret default_file=/secret init_command=secret
		ssl=secret sslaccept=secret sslidentity=secret sslpassword=secret sslcipher=secret ssl_capath=/secret
		flags=SSL client_flag=2048 auth_plugin=secret insecureAuth=true get_server_public_key=false
		unix_socket=/secret&socket=/other ssl=false&sslaccept=strict ssl=false&ssl=true`) {
		name, _, _ := strings.Cut(query, "=")
		_, err := dsnFor(query)
		if err == nil || !strings.Contains(err.Error(), name) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error with the name and without the value", query, err)
		}
	}
}
