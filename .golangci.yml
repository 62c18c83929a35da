version: "2"

# One pass of golangci-lint stands in for go vet and staticcheck, so that the tree is type-checked once.
linters:
  default: none
  enable: # few, and each finds mistakes
    - errcheck
    - errorlint
    - gocritic
    - govet
    - ineffassign
    - nolintlint
    - staticcheck
    - unconvert
    - unused
  settings:
    errcheck:
      exclude-functions: # nobody can do anything about the terminal
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        # These fail only after the release, and then log their error.
        - (*github.com/permitd/permitd/server/client.Lease).Settle
        - (*github.com/permitd/permitd/server/client.Lease).Backoff
        - (*github.com/permitd/permitd/server/client.Lease).RelayBackoff
        - (*github.com/permitd/permitd/server/client.Lease).RelayQuotaBackoff
    errorlint:
      comparison: false # sentinels that are not wrapped are compared
      asserts: false
    gocritic:
      disable-all: true
      enabled-checks:
        - initClause # a call hides in the header of an if or a switch
    govet:
      disable:
        - inline # go fix has it
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck: # what staticcheck itself leaves out, except SA9003
      checks: [all, "-QF*", -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
