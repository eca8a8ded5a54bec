package mysql

import (
	"strings"
	"testing"
)

func TestNoKeyRetrievalNeedsTLS(t *testing.T) {
	for query := range strings.FieldsSeq(`
		false False no 0 false&useSSL=false false&tls=false false&tls=preferred false&sslMode=PREFERRED
		false&ssl_disabled=true false&requireSSL=false false&ssl-mode=REQUIRED&allowFallbackToPlaintext=true`) {
		if _, err := dsnFor("allowPublicKeyRetrieval=" + query); err == nil || !strings.Contains(err.Error(), "ssl-mode=REQUIRED") {
			t.Errorf("%s: got %v, want the advice to require TLS", query, err)
		}
	}
	for query := range strings.FieldsSeq(`
		true TRUE yes 1 true&useSSL=false false&ssl-mode=REQUIRED false&sslMode=verify-full false&tls=true
		false&tls=skip-verify false&sslaccept=strict false&server_name=db&tls=preferred false&socket=/s`) {
		if _, err := dsnFor("allowPublicKeyRetrieval=" + query); err != nil {
			t.Errorf("%s: %v", query, err)
		}
	}
}
