//go:build kubernetes

package platforms

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

const (
	newNames = "../../kubernetes"
	oldNames = "../../kubernetes/old-names"
	oldNodes = "redis-0.redis:6379,redis-1.redis:6379,redis-2.redis:6379"
)

// A real API server validates and stores the objects. No controller runs, and so no pod.
func TestKubernetesTakesTheManifests(t *testing.T) {
	testenv.Need(t, "etcd", "kube-apiserver", "kubectl")
	config := startAPIServer(t)

	t.Run("a new installation leaves the user's Redis alone", func(t *testing.T) {
		testNewInstallation(t, config)
	})

	for redis, path := range map[string]string{
		"permitd-redis": "deploy/kubernetes", "redis": "deploy/kubernetes/old-names",
	} {
		t.Run(path+" of the last release is upgraded in place", func(t *testing.T) {
			testUpgradeOfLastRelease(t, config, path, redis)
		})
	}

	for _, release := range []released.Release{released.Format2, released.Format5} {
		t.Run("the overlay upgrades "+release.String()+" in place", func(t *testing.T) {
			testOverlay(t, installWithOldNames(t, config, release))
		})
	}
	t.Run("the new names start no server over an old installation", func(t *testing.T) {
		testNewNamesAreRefused(installWithOldNames(t, config, released.Format5))
	})
	t.Run("nor do they by force", func(t *testing.T) {
		testForcedNewNames(t, installWithOldNames(t, config, released.Format5))
	})
}

func testNewInstallation(t *testing.T, config string) {
	n := newNamespace(t, config)
	n.must("create", "service", "clusterip", "redis", "--tcp=6379")
	n.must("create", "poddisruptionbudget", "redis", "--selector=app=redis", "--min-available=1")
	before := n.objects()
	n.must("create", "configmap", "permitd-new-installation")
	n.must("apply", "-k", newNames)
	n.checkThatAllFitsTogether("permitd-redis")
	if needed := n.get("deployment/permitd", "{..configMapRef.name}"); needed != "permitd-new-installation" {
		t.Errorf("the pods need the ConfigMap %q", needed)
	}
	n.mustRefuse("apply", "-k", oldNames, "--dry-run=server")
	n.must("delete", "-k", newNames)
	if after := n.objects(); after != before {
		t.Errorf("the user had %s, and now has %s", before, after)
	}
}

func testUpgradeOfLastRelease(t *testing.T, config, path, redis string) {
	source := released.Last.NeedSource(t)
	n := newNamespace(t, config)
	n.must("apply", "-k", filepath.Join(source, path))
	before := n.objects()
	n.must("apply", "-k", filepath.Join("../../..", path))
	n.checkThatAllFitsTogether(redis)
	n.checkThatNoneWasReplaced(before)
}

// installWithOldNames applies the files of a release with format 5 or older, which name Redis redis, not permitd-redis.
func installWithOldNames(t *testing.T, config string, release released.Release) *namespace {
	source := release.NeedSource(t)
	n := newNamespace(t, config)
	n.must("apply", "-f", filepath.Join(source, "deploy/kubernetes"))
	return n
}

func testOverlay(t *testing.T, n *namespace) {
	before := n.objects()
	n.must("apply", "-k", oldNames)
	n.checkThatAllFitsTogether("redis")
	n.checkThatNoneWasReplaced(before)
	if needed := n.get("deployment/permitd", "{..envFrom}"); needed != "" {
		t.Errorf("the pods need %s, want no envFrom", needed)
	}
}

// With the new names, the servers would start on empty nodes, and grant the held permits again.
func testNewNamesAreRefused(n *namespace) {
	n.must("create", "configmap", "permitd-new-installation") // as somebody does who follows the wrong steps
	n.mustRefuse("apply", "-k", newNames)
	n.mustRefuse("apply", "-k", newNames, "--server-side", "--force-conflicts")
	n.mustRefuse("apply", "-R", "-f", newNames)
	n.mustRefuse("replace", "-k", newNames)
	n.must("delete", "statefulset,service,pdb,networkpolicy,pvc", "-l", "app=permitd-redis") // the manual's way back
	n.checkThatAllFitsTogether("redis")
	n.must("apply", "-k", oldNames)
	n.checkThatAllFitsTogether("redis")
}

// Force replaces the Deployment, but its pods cannot start without the ConfigMap of a new installation.
func testForcedNewNames(t *testing.T, n *namespace) {
	n.must("apply", "-k", newNames, "--force")
	needed := n.get("deployment/permitd", "{..configMapRef.name}{..configMapRef.optional}")
	if there := n.must("get", "configmaps", "-o", "name"); needed != "permitd-new-installation" || there != "" {
		t.Errorf("the pods need the ConfigMap %q, and there are %q", needed, there)
	}
	n.must("delete", "deployment", "permitd")
	n.must("apply", "-k", oldNames)
	if nodes := n.nodes(); nodes != oldNodes {
		t.Errorf("the servers are back on %s", nodes)
	}
}

// checkThatNoneWasReplaced checks that the namespace still has what an earlier call of objects has listed.
func (n *namespace) checkThatNoneWasReplaced(before string) {
	n.t.Helper()
	after := n.objects()
	for object := range strings.FieldsSeq(before) {
		if !strings.Contains(after, object) {
			n.t.Errorf("%s was replaced", object)
		}
	}
}

// checkThatAllFitsTogether checks that the servers use the pods of the StatefulSet, and that every selector finds its
// pods.
func (n *namespace) checkThatAllFitsTogether(redis string) {
	n.t.Helper()
	service := n.get("statefulset/"+redis, "{.spec.serviceName}")
	got, want := n.nodes(), fmt.Sprintf("%[1]s-0.%[2]s:6379,%[1]s-1.%[2]s:6379,%[1]s-2.%[2]s:6379", redis, service)
	if got != want {
		n.t.Errorf("the servers use %s, want %s", got, want)
	}
	for _, c := range []struct{ object, selector, pods string }{
		{"service/" + service, "{.spec.selector}", "statefulset/" + redis},
		{"pdb/" + redis, "{.spec.selector.matchLabels}", "statefulset/" + redis},
		{"networkpolicy/" + redis, "{.spec.podSelector.matchLabels}", "statefulset/" + redis},
		{"statefulset/" + redis, "{..labelSelector.matchLabels}", "statefulset/" + redis},
		{"networkpolicy/" + redis, "{.spec.ingress..matchLabels}", "deployment/permitd"},
		{"service/permitd", "{.spec.selector}", "deployment/permitd"},
		{"pdb/permitd", "{.spec.selector.matchLabels}", "deployment/permitd"},
	} {
		pairs := func(object string) []string { return strings.Split(strings.Trim(object, "{}"), ",") }
		selector := pairs(n.get(c.object, c.selector))
		labels := pairs(n.get(c.pods, "{.spec.template.metadata.labels}"))
		if slices.ContainsFunc(selector, func(pair string) bool { return !slices.Contains(labels, pair) }) {
			n.t.Errorf("%s selects %s, but the pods of %s have %s", c.object, selector, c.pods, labels)
		}
	}
}

// startAPIServer returns the path of a kubeconfig for it.
func startAPIServer(t *testing.T) string {
	dir := t.TempDir()
	token := rand.Text()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	block := &pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(private)}
	key := write("key.pem", string(pem.EncodeToMemory(block)))
	etcd := "http://" + testenv.Address(t)
	peer := "http://" + testenv.Address(t)
	address := testenv.Address(t)
	launch.Start(t, exec.Command("etcd", "--data-dir", filepath.Join(dir, "etcd"),
		"--listen-client-urls", etcd, "--advertise-client-urls", etcd,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer))
	host, port, _ := net.SplitHostPort(address)
	launch.Start(t, exec.Command("kube-apiserver", "--etcd-servers", etcd, "--bind-address", host,
		"--advertise-address", host, "--secure-port", port,
		"--cert-dir", dir, "--token-auth-file", write("tokens.csv", token+",admin,1,system:masters\n"),
		"--endpoint-reconciler-type", "none",
		"--service-account-key-file", key, "--service-account-signing-key-file", key,
		"--service-account-issuer", "https://"+address,
		"--service-cluster-ip-range", "10.0.0.0/24"))
	config := write("kubeconfig", fmt.Sprintf(`
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %s}}]`, address, token))
	testenv.Await(t, "the API server is ready", func() (string, bool) {
		said, err := (&namespace{t: t, config: config, name: "default"}).kubectl("get", "--raw", "/readyz")
		return said, err == nil
	})
	return config
}

type namespace struct {
	t            *testing.T
	config, name string
}

// newNamespace makes a namespace in which whatever breaks the strictest standard of pod security is an error.
func newNamespace(t *testing.T, config string) *namespace {
	n := &namespace{t: t, config: config, name: strings.ToLower(rand.Text())}
	n.must("create", "namespace", n.name)
	n.must("label", "namespace", n.name, "pod-security.kubernetes.io/warn=restricted")
	return n
}

func (n *namespace) kubectl(args ...string) (string, error) {
	flags := []string{
		"--kubeconfig", n.config, "--cache-dir", filepath.Dir(n.config), "--namespace", n.name, "--warnings-as-errors",
		"--request-timeout", testenv.Patience.String(),
	}
	said, err := testenv.Command("kubectl", append(flags, args...)...).CombinedOutput()
	return strings.TrimSpace(string(said)), err
}

func (n *namespace) must(args ...string) string {
	n.t.Helper()
	said, err := n.kubectl(args...)
	if err != nil {
		n.t.Fatalf("kubectl %s: %v\n%s", strings.Join(args, " "), err, said)
	}
	return said
}

// mustRefuse runs a command that tries to change the selector of the Deployment.
func (n *namespace) mustRefuse(args ...string) {
	n.t.Helper()
	before := n.get("deployment/permitd", "{.spec}")
	said, err := n.kubectl(args...)
	if err == nil || !strings.Contains(said, "field is immutable") {
		n.t.Fatalf("kubectl %s was not refused: %v\n%s", strings.Join(args, " "), err, said)
	}
	if after := n.get("deployment/permitd", "{.spec}"); after != before {
		n.t.Fatalf("kubectl %s changed the deployment from\n%s\nto\n%s", strings.Join(args, " "), before, after)
	}
}

func (n *namespace) get(object, path string) string {
	n.t.Helper()
	return n.must("get", object, "-o", "jsonpath="+path)
}

func (n *namespace) nodes() string {
	return n.get("deployment/permitd", `{..env[?(@.name=="PERMITD_REDIS")].value}`)
}

// objects lists what the manifests could touch, as KIND/NAME/UID.
func (n *namespace) objects() string {
	return n.get("deployments,statefulsets,services,pdb,networkpolicies",
		"{range .items[*]}{.kind}/{.metadata.name}/{.metadata.uid} {end}")
}
