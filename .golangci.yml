version: "2"

# staticcheck, which also finds unused code, runs on its own: see .ci/lint.sh.
linters:
  default: none
  enable: # few, and each finds mistakes
    - errcheck
    - errorlint
    - gocritic
    - ineffassign
    - nolintlint
    - unconvert
  settings:
    errcheck:
      exclude-functions: # nobody can do anything about the terminal
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    errorlint:
      comparison: false # sentinels that are not wrapped are compared
      asserts: false
    gocritic:
      disable-all: true
      enabled-checks:
        - initClause # a call hides in the header of an if or a switch
    nolintlint:
      require-explanation: true
      require-specific: true

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
