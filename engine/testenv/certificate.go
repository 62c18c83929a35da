package testenv

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
)

// Certificate is a certificate with its private key, in the forms that tests need.
type Certificate struct {
	TLS     tls.Certificate // Its Leaf is set.
	CertPEM []byte
	KeyPEM  []byte
}

// NewCertificate makes a certificate from template, with a new P-256 key. It is signed by issuer, or by itself if issuer
// is nil. NewCertificate panics if the template is invalid.
func NewCertificate(template *x509.Certificate, issuer *Certificate) *Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	signer := tls.Certificate{Leaf: template, PrivateKey: key}
	if issuer != nil {
		signer = issuer.TLS
	}
	certDER := must(x509.CreateCertificate(rand.Reader, template, signer.Leaf, key.Public(), signer.PrivateKey))
	keyDER := must(x509.MarshalPKCS8PrivateKey(key))
	return &Certificate{
		TLS:     tls.Certificate{Certificate: [][]byte{certDER}, PrivateKey: key, Leaf: must(x509.ParseCertificate(certDER))},
		CertPEM: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}),
		KeyPEM:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
