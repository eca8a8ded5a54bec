package failover

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

const defaultTTL = 15 * time.Second

// A row is one deployment's line in the table.
type row struct {
	name               string
	start              starter
	downtime           time.Duration
	crash, maintenance advice
}

// advice is what a row recommends for one kind of event.
type advice struct {
	libraryTTL time.Duration
	commandTTL time.Duration
	flags      []string // of locker run
}

// A starter starts a deployment. Downtime is how long the page says that a server stays down.
type starter func(t *testing.T, downtime time.Duration) deployment

// deployments lists the table's rows in order. A label is the start of the first cell.
var deployments = []struct {
	name, label string
	start       starter
}{
	{"sentinel-one", "Sentinel, one replica", sentinelWithOneReplica},
	{"sentinel-two", "Sentinel, two replicas, `min-replicas-to-write 1`", sentinelWithTwoReplicas},
	{"sentinel-confirmed", "Sentinel, `replicas=2`", sentinelWithConfirmation},
	{"cluster", "Redis Cluster", redisCluster},
	{"etcd", "etcd, three members", etcdCluster},
	{"postgres", "PostgreSQL table", postgresDirect},
	{"pgbouncer", "The same behind PgBouncer", postgresBehindPgBouncer},
	{"hosts", "PostgreSQL table, primary and standby", postgresWithStandby},
}

// TestEveryRowHasADeployment runs in CI, so that an edit of the page does not first fail at a release.
func TestEveryRowHasADeployment(t *testing.T) {
	for _, r := range readTable(t) {
		for _, a := range []advice{r.crash, r.maintenance} {
			if a.commandTTL < a.libraryTTL {
				t.Errorf("%s: the command has a TTL of %v, but even the library needs %v", r.name, a.commandTTL, a.libraryTTL)
			}
		}
	}
}

func readTable(t *testing.T) (rows []row) {
	t.Helper()
	page, err := os.ReadFile("../../../docs/backends.md")
	servertest.Must(t, err)
	_, section, _ := strings.Cut(string(page), "## Which TTL survives a failover?")
	_, body, _ := strings.Cut(section, "---|\n")
	body, _, _ = strings.Cut(body, "\n\n")
	lines := strings.Split(body, "\n")
	if len(lines) != len(deployments) {
		t.Fatalf("the table has %d rows for %d deployments", len(lines), len(deployments))
	}
	downFor := regexp.MustCompile(`down for (\d+ s)`)
	var downtime time.Duration // it carries over to the rows that start with "The same"
	for i, d := range deployments {
		cells := strings.Split(strings.Trim(lines[i], "| "), " | ")
		if len(cells) != 5 || !strings.HasPrefix(cells[0], d.label) {
			t.Fatalf("got the row %q, want five cells for %q", lines[i], d.label)
		}
		if match := downFor.FindStringSubmatch(cells[0]); match != nil {
			downtime = parseDuration(t, match[1])
		}
		rows = append(rows, row{
			name: d.name, start: d.start, downtime: downtime,
			crash:       parseAdvice(t, cells[1], cells[2]),
			maintenance: parseAdvice(t, cells[3], cells[4]),
		})
	}
	return rows
}

func parseAdvice(t *testing.T, library, command string) advice {
	t.Helper()
	a := advice{libraryTTL: defaultTTL, commandTTL: defaultTTL}
	if library != "default" {
		a.libraryTTL = parseDuration(t, library)
	}
	if command != "default" {
		a.flags = strings.Fields(strings.Trim(command, "`"))
		a.commandTTL = parseDuration(t, a.flags[slices.Index(a.flags, "--ttl")+1])
	}
	return a
}

func parseDuration(t *testing.T, text string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(strings.ReplaceAll(text, " ", ""))
	servertest.Must(t, err)
	return d
}
