package auth

import "testing"

func TestOnlyTheAddressesOfDefaultHolderNamesAreCut(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"anna@203.0.113.7":                            "anna",
		"anna@example.com@2001:db8::7":                "anna@example.com",
		"anna@fe80::1%eth0":                           "anna",
		"anna@2001:db8::":                             "anna",
		"It is reserved for anna@2001:db8::.":         "It is reserved for anna.",
		"To stop anna@203.0.113.7: ask ben@::1, then": "To stop anna: ask ben, then",
		"anna@example.com":                            "anna@example.com",
		"build@1.2.3":                                 "build@1.2.3",
		"anna@":                                       "anna@",
	} {
		if got := WithoutAddresses(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
