package integration

import (
	"context"
	"regexp"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// runJob opens the URL as a new process would, and runs the job "report" for one fixed period.
func runJob(ctx context.Context, rawURL string) (ran bool, _ error) {
	client, err := locker.Open(ctx, rawURL)
	if err != nil {
		return false, err
	}
	defer client.Close()
	err = job.Job{Key: "report", Period: "1", Work: func(context.Context, *job.Run) error {
		ran = true
		return nil
	}}.Do(ctx, client)
	return ran, err
}

// advisedStatements finds the SQL at the end of an error.
var advisedStatements = regexp.MustCompile(`run:? ((?:CREATE|GRANT) [A-Z]{4}.*)$`)

// follow runs the statements of an error or a finding, for the role "app".
func (p postgres) follow(advice string) {
	p.t.Helper()
	match := advisedStatements.FindStringSubmatch(advice)
	if match == nil {
		p.t.Fatalf("%q has no statement", advice)
	}
	p.exec(strings.NewReplacer("<user>", "app", "<role>", "app", "<each role that takes locks>", "postgres").Replace(match[1]))
}

func TestPublishedTablesAreNotCreated(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, scope := range []string{"ALL TABLES", "TABLES IN SCHEMA public"} {
		t.Run(scope, func(t *testing.T) {
			t.Parallel()
			p := startPostgres(t)
			p.exec("CREATE PUBLICATION everything FOR " + scope)
			for rawURL, tables := range map[string]int{p.URL + "&user=app": 1, withTable(p.URL) + "&user=app": 2} {
				for range tables {
					p.exec("DROP TABLE IF EXISTS known; CREATE TABLE known AS SELECT relname FROM pg_class")
					_, err := runJob(t.Context(), rawURL)
					if err == nil || !strings.Contains(err.Error(), "on the subscribers first") {
						t.Fatalf("the job returned %v, want a refusal", err)
					}
					if p.says("SELECT count(*) > 0 FROM pg_class WHERE relname LIKE 'locker%' AND relkind = 'r' AND relname NOT IN (TABLE known)") {
						t.Fatal("a table was created")
					}
					p.follow(err.Error())
				}
				_, err := runJob(t.Context(), rawURL)
				servertest.Must(t, err)
				servertest.WantFinding(t, openLocker(t, rawURL).(locker.Reviewer), "publications", locker.SeverityWarning, "_records", "locker_guards")
			}
		})
	}
}

func TestPublicationOfOtherTablesIsNoObstacle(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	p := startPostgres(t)
	p.exec("CREATE SCHEMA shop; CREATE TABLE orders (); CREATE PUBLICATION part FOR TABLES IN SCHEMA shop, TABLE orders")
	for _, rawURL := range []string{p.URL, withTable(p.URL)} {
		_, err := runJob(t.Context(), rawURL)
		servertest.Must(t, err)
	}
}

var advisedParams = regexp.MustCompile(`add "(\S+)" to keep .* add "(\S+)" for new`)

func TestSchemaInURLNeedsANamespace(t *testing.T) {
	t.Parallel()
	p := startPostgres(t)
	p.exec("CREATE SCHEMA staging")
	for _, rawURL := range []string{p.URL, withTable(p.URL)} {
		_, err := runJob(t.Context(), rawURL+"&search_path=%22$user%22,PUBLIC,staging")
		servertest.Must(t, err)
		var advice []string
		for _, param := range []string{
			"schema=staging", "currentSchema=staging", "SEARCH_PATH=staging", "search_path=$user,%20staging,public", "schema_search_path=%22staging%22",
			"options=-csearch_path%3Dstaging", "options=-c%20work_mem%3D8MB%20--search-path%3Dpg_catalog,%5C%20staging",
		} {
			_, err := runJob(t.Context(), rawURL+"&"+param)
			if err == nil || !advisedParams.MatchString(err.Error()) {
				t.Fatalf("with %s, the job returned %v, want a refusal", param, err)
			}
			advice = advisedParams.FindStringSubmatch(err.Error())
		}
		if ran, _ := runJob(t.Context(), rawURL+"&schema=staging&"+advice[1]); ran {
			t.Errorf("%s has not kept the job's record", advice[1])
		}
		if ran, err := runJob(t.Context(), rawURL+"&schema=staging&"+advice[2]); !ran {
			t.Errorf("with %s, the job did not run: %v", advice[2], err)
		}
	}
}

func TestOnlyGrantedRolesChangeTheSequence(t *testing.T) {
	t.Parallel()
	p := startPostgres(t)
	const changes = "SELECT has_sequence_privilege('app', 'locker_tokens', 'USAGE, UPDATE')"
	owner := openLocker(t, p.URL)
	request := locker.Request{Key: "k", ID: "id", TTL: timeout, NoWait: true}
	servertest.Release(t, owner, servertest.Acquire(t, owner, request))
	if p.says(changes) {
		t.Fatal("a role without a grant can change the sequence")
	}
	second := openLocker(t, p.URL+"&user=app")
	_, err := second.Acquire(t.Context(), request)
	if err == nil {
		t.Fatal("a role without a grant has got a token")
	}
	servertest.WantFinding(t, second.(locker.Reviewer), "permissions", locker.SeverityWarning, "GRANT")
	p.follow(err.Error())
	request.ID = "next"
	servertest.Acquire(t, second, request)

	p.exec("REVOKE ALL ON locker_tokens FROM app; GRANT ALL ON locker_tokens TO PUBLIC")
	p.follow(servertest.WantFinding(t, owner.(locker.Reviewer), "sequence", locker.SeverityWarning))
	if p.says(changes) {
		t.Error("the review's advice has left the sequence open")
	}
}
