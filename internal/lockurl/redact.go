package lockurl

import (
	"regexp"
	"strings"
)

const (
	mask = "xxxxx" // as in [net/url.URL.Redacted]

	serverScheme = `(?i:rediss?|valkeys?|redlocks?|etcds?|postgres(?:ql)?|mysql2?|mariadb)(?:\+\w+)?:`
	mysqlAddress = `(?:tcp[46]?|unix)\(`
	userName     = `[^\s:/\[]*:`
)

// secrets match a password between their first and second group. They do not rely on valid syntax,
// because malformed URLs are the ones that end up in messages.
var secrets = []*regexp.Regexp{
	// scheme://user:password@host and scheme://password@host
	regexp.MustCompile(`(://(?:[\w.%-]*:)?)(?:[^\s/]\S*)(@)`),
	// The same with spaces in the password, unless it starts like a port.
	regexp.MustCompile(`(://[\w.%-]*:)\d*[^\d\s/?,:;.)"'@][^@]*\S*(@)`),
	// scheme:user:password@host
	regexp.MustCompile(`(\b` + serverScheme + `/?)[^\s/]\S*(@)`),
	// user:password@tcp(host)/db
	regexp.MustCompile(`(\w:)\S[^@]*\S*(@` + mysqlAddress + `)`),
	// user:password@/db, user:password@host/db and user:password@host:port
	regexp.MustCompile(`((?:^|\s)` + userName + `)/?[^\s/]\S*(@[\w.-]*(?:/|:\d))`),
	// password=value, up to the next space: an unescaped "&" may be part of the value.
	regexp.MustCompile(`(?is)((?:password|passwd|pwd)\s*=\s*)(?:'(?:\\.|[^'])*'?|"(?:\\.|[^"])*"?)?` +
		`(?:(?:\\.|\S)*[^\s"':])?()`),
}

// Redact hides the passwords of the URLs, keyword DSNs and go-sql-driver DSNs in text, which may be
// a single argument or a whole message. Where the end of a password is unclear it hides more,
// but an unquoted space can end the hidden part early.
func Redact(text string) string {
	if !strings.ContainsAny(text, "@=") {
		return text
	}
	// Every pattern sees the original text, because a password can itself look like a URL or a DSN.
	hidden := make([]bool, len(text))
	for _, secret := range secrets {
		for _, m := range secret.FindAllStringSubmatchIndex(text, -1) {
			for i := m[3]; i < m[4]; i++ {
				hidden[i] = true
			}
		}
	}
	var out strings.Builder
	for i := range len(text) {
		if !hidden[i] {
			out.WriteByte(text[i])
		} else if i == 0 || !hidden[i-1] {
			out.WriteString(mask)
		}
	}
	return out.String()
}

var (
	urlStart   = regexp.MustCompile(`^(?:(?:jdbc:)?[A-Za-z][\w+.-]*://|file:(?:/|$))`)
	keywordDSN = regexp.MustCompile(`^(?:\w+\s*=(?s:.*)\s)?(?:host|dbname|service|sslmode|user)\s*=`)
	secondPair = regexp.MustCompile(`\s\w+\s*=`)
	mysqlDSN   = regexp.MustCompile(`(?:^|@)` + mysqlAddress)
)

// LooksLikeURL reports whether word is probably a URL of any scheme or a DSN, rather than a key or
// a command. It is false for keys such as "redis:backup" and "user=42".
func LooksLikeURL(word string) bool {
	word = strings.Trim(trim(word), `"'`)
	return urlStart.MatchString(word) || mysqlDSN.MatchString(word) ||
		keywordDSN.MatchString(word) && secondPair.MatchString(word)
}
