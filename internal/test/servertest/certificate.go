package servertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"testing"
	"time"
)

// certificate is a self-signed server certificate for 127.0.0.1 and localhost.
type certificate struct {
	cert, key []byte // PEM
	pool      *x509.CertPool
}

func newCertificate() (certificate, error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "locker test server"},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(24 * time.Hour),
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
		IsCA:                  true,
		DNSNames:              []string{"localhost"},
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		return certificate{}, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return certificate{}, err
	}
	c := certificate{
		cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
		pool: x509.NewCertPool(),
	}
	c.pool.AppendCertsFromPEM(c.cert)
	return c, nil
}

// Certificate returns a new self-signed certificate for 127.0.0.1 and its key, in PEM form. It can
// serve as a server's, a client's and an authority's.
func Certificate(tb testing.TB) (cert, key []byte) {
	tb.Helper()
	c, err := newCertificate()
	Must(tb, err)
	return c.cert, c.key
}

// certificateIf returns a new certificate if wanted is true, and otherwise nil.
func certificateIf(wanted bool) (*certificate, error) {
	if !wanted {
		return nil, nil
	}
	c, err := newCertificate()
	return &c, err
}

func (c certificate) write(certFile, keyFile string) error {
	if err := os.WriteFile(certFile, c.cert, 0o644); err != nil {
		return err
	}
	return os.WriteFile(keyFile, c.key, 0o600)
}
