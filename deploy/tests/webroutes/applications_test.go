// Package webroutes tests the limiters of the Python, JavaScript and Go libraries in real web frameworks, and the Spring
// Boot starter.
//
// Each framework has a small application in testdata or in go_application_test.go, which runs in two processes. All
// scenarios share those, because a framework is slow to start. Each scenario has a permitd server of its own. To add a
// framework, write its application and add it to frameworks. To add a scenario, add it to scenarios, or
// to accountScenarios if it is only about what a request pays.
//
// # The contract of an application
//
// An application listens at the address in its command, and logs to its standard output or error. It has four routes.
// Each takes a JSON object, which is an order:
//
//	permitd   The URL of a client. The application keeps one client for each URL.
//	limiter   The name of a limiter. The application makes that limiter anew for each request.
//	options   The limiter's options, under their names in Python, such as fail_open. Durations are texts, such as "1s".
//	call      The options of admit. It may be missing.
//	user      The user for admit, which can be any JSON value.
//	earlier   A list of meetings, which are objects with user and call. The request first meets the limiter once for each.
//	          A meeting with limiter and options is with that other limiter.
//	later     A list of meetings that follow the order's own, and go the same way. One that goes to admit and has settle
//	          is settled immediately.
//	explicit  Whether the order's own user and call go to admit, although the framework has a middleware.
//	settle    If this is present, the handlers answer and hold settle with that number or map before they answer. Behind
//	          a middleware they use the request's settle, and otherwise that of the order's own admission.
//	also      A list of meetings with other limiters, which go into the option also of the order's own meeting.
//	by_lease  Whether settle, which is then a map, goes to the settle of the admission's lease instead.
//	late      Whether the handler settles the admission of the limiter's previous request instead.
//	handler   What the route does once the request is admitted.
//	gate      The host:port through which the test controls the handler.
//	busy_ms   If this is present, the application sets a timer of 50 ms before it calls admit. The timer logs
//	          "busy LIMITER", and then keeps all code of the process from running for so many milliseconds.
//
// POST /close closes and forgets the client for permitd, if there is one, and answers 200.
//
// POST /balances answers with what the user has left, as in {"requests": 2}. POST /reset resets the user, and answers
// with the result, which is true or false, or null in Go. Both pass the call's rate on, and refuse as admit does.
//
// POST /limited limits the request as the manual shows for the framework, and catches no error. Then handler counts:
//
//	answer    It answers 200 with the body "ok".
//	fail      It throws an error.
//	hold      It connects to the gate, reads until the gate closes, and then answers as above.
//	stream    It connects to the gate, and answers 200 with a streamed body. Each line from the gate is sent as a piece
//	          immediately, with its line feed. At the line "fail" it throws an error instead, which cuts the body off.
//	          The body ends when the gate closes.
//	linger    It connects to the gate, and answers 200 with a body that has the line "more" every 20 ms, until the caller
//	          hangs up. Work that the framework neither sees nor cancels reads until the gate closes, and then settles.
//	overdue   It connects to the gate. An outer layer then answers 504, as the framework's timeout would, and drops the
//	          route's response. The route goes on as hold does, unless that timeout cancels it. Only the frameworks with
//	          testsAccounts need this handler.
//
// A handler that the framework cancels must close its connection to the gate.
package webroutes

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/testenv"
)

// tools is where `make tools` installs Python and its frameworks.
const tools = "../../clients/.venv/bin/"

// framework is a way to serve an application.
type framework struct {
	name string
	// command starts one process. In its words, ADDRESS stands for the host:port, and PORT for the port of 127.0.0.1.
	// NUMBER is the number of the process, which is 0 or 1. SELF is the test binary.
	command string
	// noticesLeaving says that a request leaves the queue when its caller disconnects.
	noticesLeaving bool
	// hasMiddleware says that /limited uses a middleware, which charges a request once for each user.
	hasMiddleware bool
	// testsAccounts says that accountScenarios run too. What a request pays does not depend on the framework, so that is
	// true for one framework of each library, and for those that use respond.
	testsAccounts bool
}

// mayCancelHandlers reports whether a handler may be cancelled when its caller hangs up.
func (f framework) mayCancelHandlers() bool { return strings.HasPrefix(f.command, uvicorn) }

const (
	uvicorn  = tools + "uvicorn --app-dir testdata --no-access-log --port PORT "
	gunicorn = tools + "gunicorn --pythonpath testdata --no-control-socket --threads 32 --bind ADDRESS "
)

var frameworks = []framework{
	{name: "Go", command: goApplication + "net/http ADDRESS", noticesLeaving: true, hasMiddleware: true, testsAccounts: true},
	{name: "Echo", command: goApplication + "echo ADDRESS", noticesLeaving: true, hasMiddleware: true},
	{name: "FastAPI", command: uvicorn + "fastapi_app:app", noticesLeaving: true, testsAccounts: true},
	{name: "Flask", command: gunicorn + "flask_app:app"},
	{name: "Django with WSGI", command: gunicorn + "django_app:wsgi"},
	{name: "Django with ASGI", command: uvicorn + "--lifespan off django_app:asgi", noticesLeaving: true},
	{name: "Express", command: "node testdata/express_app.mjs PORT", noticesLeaving: true, hasMiddleware: true, testsAccounts: true},
	{name: "Fastify", command: "node testdata/fastify_app.mjs PORT", noticesLeaving: true},
	{name: "Hono", command: "node testdata/hono_app.mjs PORT", noticesLeaving: true, testsAccounts: true},
}

// Next.js is too large for CI, so only a step of `make release-check` builds its application.
var nextJS = flag.String("nextjs", "", "also test the built application of Next.js in this `folder`")

// permitdProgram is the test binary, which stands in for this tree's permitd.
var permitdProgram string

func TestMain(m *testing.M) {
	actAsGoApplication()
	permitdProgram = launch.ActAsPermitd()
	m.Run()
}

func TestALimiterGuardsARoute(t *testing.T) {
	t.Parallel()
	tested := frameworks
	if *nextJS != "" {
		command := fmt.Sprintf("node %s/node_modules/.bin/next start %[1]s --hostname 127.0.0.1 --port PORT", *nextJS)
		tested = append(tested, framework{name: "Next.js", command: command, noticesLeaving: true, testsAccounts: true})
	}
	for _, f := range tested {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			f.runScenarios(t)
		})
	}
}

func (f framework) runScenarios(t *testing.T) {
	list := scenarios
	if f.testsAccounts {
		list = slices.Concat(scenarios, accountScenarios)
	}
	f.run(t, f.start(t), list)
}

func (f framework) run(t *testing.T, apps [2]application, list []scenario) {
	for _, s := range list {
		t.Run(s.name, func(t *testing.T) {
			if !s.runsAlone {
				t.Parallel()
			}
			s.run(newSite(t, f, apps))
		})
	}
}

// application is one process of a framework.
type application struct {
	*launch.Process
	url string
}

// start starts the two processes of a framework, and waits until they answer.
func (f framework) start(t *testing.T) (apps [2]application) {
	for i := range apps {
		address := testenv.Address(t)
		_, port, _ := strings.Cut(address, ":")
		words := strings.Fields(strings.NewReplacer("ADDRESS", address, "PORT", port, "NUMBER", fmt.Sprint(i)).Replace(f.command))
		words[0] = strings.Replace(words[0], "SELF", permitdProgram, 1)
		testenv.Need(t, words[0])
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Env = environment()
		apps[i] = application{launch.Start(t, cmd), "http://" + address}
		t.Cleanup(func() { apps[i].Stop(syscall.SIGINT) }) // SIGKILL would leave gunicorn's worker behind.
	}
	for _, app := range apps {
		testenv.Await(t, app.url+" answers", func() (any, bool) {
			response, err := testenv.HTTP.Get(app.url)
			if err != nil {
				return err, false
			}
			return nil, response.Body.Close() == nil
		})
	}
	return apps
}

// environment lets Python find this tree's library. Compiled files go into the virtual environment, and not into the
// checkout. Without them, each process would compile its framework again.
func environment() []string {
	return append(os.Environ(),
		"PYTHONPATH=../../clients/python", "PYTHONPYCACHEPREFIX="+tools+"../pycache", "PYTHONDONTWRITEBYTECODE=")
}
