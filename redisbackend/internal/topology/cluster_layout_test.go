package topology

import (
	"strconv"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
)

func TestEveryHashSlotCanHaveAMarker(t *testing.T) {
	hashSlots := make([]redis.ClusterSlot, hashSlotCount)
	for i := range hashSlots {
		hashSlots[i] = redis.ClusterSlot{Start: i, End: i, Nodes: []redis.ClusterNode{{Addr: strconv.Itoa(i)}}}
	}
	l, err := newLayout(hashSlots)
	if err != nil {
		t.Fatal(err)
	}
	for _, addr := range l.primaries {
		suffix := l.markerSuffixes()[addr]
		if got := l.owner(Slot("{" + script.MarkerTag + suffix + "}")); got != addr {
			t.Fatalf("the marker %q of hash slot %s is in hash slot %s", suffix, addr, got)
		}
	}
}
