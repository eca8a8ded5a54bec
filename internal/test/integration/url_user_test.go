package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// A server repeats the name of a user whom it refuses, and shortens a long one.
func TestPasswordInTheUserNameIsHidden(t *testing.T) {
	servertest.Long(t)
	postgres := servertest.Postgres(t, servertest.PostgresOptions{Private: true}).Addr
	mariadb := servertest.MariaDB(t, servertest.MariaDBOptions{}).Addr
	redis := servertest.Redis(t, servertest.RedisOptions{Password: "right"}).Addr
	for _, format := range []string{
		"postgres://%s@" + postgres,
		"postgres://" + postgres + "/postgres?user=%s",
		"postgres+table://%s@" + postgres + "/postgres",
		"mysql://%s@" + mariadb + "/mysql",
		"mysql://" + mariadb + "/mysql?username=%s",
		"redis://%s@" + redis,
	} {
		for _, user := range []string{"app%3As3cret", "%3as3cret", "app%3Aa%22%5C%20s3cret", "app%3A" + strings.Repeat("s3cret", 40)} {
			url := fmt.Sprintf(format, user)
			_, err := locker.Open(t.Context(), url)
			failure, ok := errors.AsType[*locker.Error](err)
			if !ok || strings.Contains(err.Error()+failure.Err.Error(), "s3c") {
				t.Errorf("%.60s: got %v, want an error without the password", url, err)
			}
		}
	}
}

func TestUserNameMayContainAColon(t *testing.T) {
	servertest.Long(t)
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	admin, err := pgx.Connect(t.Context(), server.URL)
	servertest.Must(t, err)
	_, err = admin.Exec(t.Context(), `CREATE ROLE "iam:app" LOGIN SUPERUSER`)
	servertest.Must(t, errors.Join(err, admin.Close(t.Context())))
	url := "postgres://iam%3Aapp@" + server.Addr + "/postgres"
	client, err := locker.Open(t.Context(), url)
	servertest.Must(t, err)
	servertest.Must(t, client.Close())

	servertest.Must(t, server.Shutdown(t.Context()))
	if _, err := locker.Open(t.Context(), url); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}
