// Package answer is the source in which the test of package mutation plants its mutants.
package answer

func answer() int {
	return 42
}
