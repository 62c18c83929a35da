package redisnode

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/redis/go-redis/v9"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/permitd/permitd/engine/quorum"
)

// This file lets a Redis password be rotated while permitd runs, by reading it from a file for each new connection.

const (
	// loginFileMax is the size in bytes of the largest login file. The longest tokens have a few thousand bytes.
	loginFileMax = 64 << 10
	// acceptedMax bounds the hosts whose logins are kept. Each failover may add one.
	acceptedMax = 256
	// loginWarningLasts outlasts the minute for which package quorum may hold back a node's warning from the log.
	loginWarningLasts = 2 * time.Minute
)

// loginLines matches each line that is not blank, without the white space around it.
var loginLines = regexp.MustCompile(`\S([^\r\n]*\S)?`)

// login is a user and a password, or a file that has them.
type login struct {
	user, password string
	file           *loginFile
}

// loginFile is the option login_file. Somebody rewrites the file while permitd runs, and a half-written file can look
// valid. So only Redis can tell a good login, and those that it accepted are kept. They are kept for each host,
// because Sentinels and members learn a new password at different times. It is safe for concurrent use.
//
// Open connections do not log in again. If Redis closes one when its password ends, that costs an election but no
// lease, like any broken connection.
type loginFile struct {
	path string
	user string // user is the URL's, for a file that has only a password.

	mu            sync.Mutex
	latest        login            // latest is the login that any host accepted last, or else the first one read.
	accepted      map[string]login // accepted has the login that each host accepted last.
	fallbackCause error            // fallbackCause is why a connection last needed an earlier login.
	fellBackAt    time.Time        // fellBackAt is when that connection was made.
}

// openLoginFile reads the file for the first time. inURL is the login of the node's URL.
func openLoginFile(path string, inURL login) (*loginFile, error) {
	if inURL.password != "" {
		return nil, errors.New("the URL has both a password and a login_file: remove one of them")
	}
	f := &loginFile{path: path, user: inURL.user, accepted: map[string]login{}}
	var err error
	f.latest, err = f.read()
	return f, err
}

// read returns the login that the file has now. Its error shows nothing of the content.
func (f *loginFile) read() (login, error) {
	// A pipe would block, or be empty the second time.
	if info, err := os.Stat(f.path); err == nil && (!info.Mode().IsRegular() || info.Size() > loginFileMax) {
		return login{}, fmt.Errorf("login_file %s: want a regular file of at most %d KiB", f.path, loginFileMax>>10)
	}
	content, err := os.ReadFile(f.path)
	if err != nil {
		// The error is not wrapped, because people would then be shown only the system error in it.
		return login{}, errors.New("login_file: " + err.Error())
	}
	text, _, err := transform.String(unicode.BOMOverride(transform.Nop), string(content))
	lines := loginLines.FindAllString(text, -1)
	switch {
	case err != nil || !utf8.ValidString(text) || strings.ContainsRune(text, 0):
		return login{}, fmt.Errorf("login_file %s: invalid text: save the file as UTF-8", f.path)
	case len(lines) == 1:
		return login{user: f.user, password: lines[0]}, nil
	case len(lines) == 2:
		return login{user: lines[0], password: lines[1]}, nil
	}
	return login{}, fmt.Errorf("login_file %s has %d lines: want the password, or the user and below it the password",
		f.path, len(lines))
}

// try calls connect with the login, and returns connect's error. With a login file, it uses the file's present content.
// If the file cannot be read or the host refuses that login, connect is called with the logins that were accepted last.
func (l login) try(host string, connect func(login) error) error {
	f := l.file
	if f == nil {
		return connect(l)
	}
	var refused error
	present, fallbackCause := f.read()
	if fallbackCause == nil {
		err := connect(present)
		if !blamesLogin(err) {
			f.noteOutcome(host, present, err, nil)
			return err
		}
		refused = err
		fallbackCause = fmt.Errorf("it refused the login in %s", f.path)
	}
	for _, earlier := range f.earlierLogins(host, present) {
		err := connect(earlier)
		if !blamesLogin(err) {
			f.noteOutcome(host, earlier, err, fallbackCause)
			return err
		}
	}
	return cmp.Or(refused, fallbackCause)
}

// blamesLogin reports whether another login might help. Half a file can name a user that lacks the rights.
func blamesLogin(err error) bool {
	return redis.IsAuthError(err) || redis.IsPermissionError(err) || errors.Is(err, quorum.ErrInvalidNode)
}

// earlierLogins returns the logins that are worth trying at a host, other than the one that it has just refused.
func (f *loginFile) earlierLogins(host string, refused login) []login {
	f.mu.Lock()
	defer f.mu.Unlock()
	logins := slices.Compact([]login{cmp.Or(f.accepted[host], f.latest), f.latest})
	return slices.DeleteFunc(logins, func(l login) bool { return l == refused })
}

// noteOutcome keeps the login that was tried, if err shows that the host accepted it. fallbackCause is why the file's
// login could not be used, or nil.
func (f *loginFile) noteOutcome(host string, used login, err, fallbackCause error) {
	if _, moved := redis.IsMovedError(err); err != nil && !moved {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.accepted) >= acceptedMax {
		clear(f.accepted)
	}
	f.accepted[host] = used
	f.latest = used
	if fallbackCause != nil {
		f.fallbackCause = fallbackCause
		f.fellBackAt = time.Now()
	}
}

// warning is empty unless a connection has lately needed an earlier login. f may be nil.
func (f *loginFile) warning() string {
	if f == nil {
		return ""
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.fellBackAt) >= loginWarningLasts {
		return ""
	}
	return fmt.Sprintf("in the last two minutes, permitd fell back on the last login that Redis accepted (%v)",
		f.fallbackCause)
}
