package client

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// authority returns a self-signed certificate in PEM. Names of one length give texts of one size.
func authority(t *testing.T, name string) []byte {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func TestACAFileThatIsOverwrittenInPlaceIsReadAgain(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ca.pem")
	write := func(text []byte, day int) {
		t.Helper()
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, time.Time{}, time.Date(2020, 1, day, 0, 0, 0, 0, time.UTC)); err != nil {
			t.Fatal(err)
		}
	}
	first := authority(t, "CA 1")
	write(first, 2)
	file, err := openCAFile(path)
	if err != nil {
		t.Fatal(err)
	}
	// A copy that keeps its time can be older than the file that it overwrites.
	for name, day := range map[string]int{"CA 2": 3, "CA 3": 1} {
		text := authority(t, name)
		if len(text) != len(first) {
			t.Fatalf("%s has %d bytes, want %d, so that only the file's time differs", name, len(text), len(first))
		}
		write(text, day)
		want := x509.NewCertPool()
		want.AppendCertsFromPEM(text)
		if !file.current().TLSClientConfig.RootCAs.Equal(want) {
			t.Errorf("the client trusts an earlier content of the file, want %s", name)
		}
	}
}
