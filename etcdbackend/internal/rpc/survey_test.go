package rpc

import (
	"testing"
	"time"
)

func TestSurveyWaitsLessOnceItHasAMajority(t *testing.T) {
	const quick, slow = time.Millisecond, 600 * time.Millisecond
	for _, c := range []struct {
		replied, endpoints int
		took, want         time.Duration
	}{
		{1, 3, quick, surveyTimeout},
		{2, 3, quick, minorityWait},
		{2, 3, slow, slow},
		{1, 2, quick, halfWait},
		{2, 5, quick, surveyTimeout},
	} {
		if got := waitForOthers(c.replied, c.endpoints, c.took); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
