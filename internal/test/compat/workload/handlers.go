package workload

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// Services whose requests queue for the key, and have little time to spare.
var (
	queueWithDeadlines = caller{goroutines: 3, hold: 50 * ms, timeout: 250 * ms, punctual: true}
	queueWithCancels   = caller{goroutines: 3, hold: 50 * ms, timeout: 250 * ms, punctual: true, canceled: true}
)

// loneHandlerCells count the requests of a service that is alone on its key.
func loneHandlerCells() (cells []cell) {
	for _, handler := range []caller{
		{hold: 750 * ms, timeout: time.Second, punctual: true},
		{hold: 50 * ms, timeout: 250 * ms, punctual: true, canceled: true},
		{hold: 50 * ms, timeout: 250 * ms, punctual: true, canceled: true, try: true},
		queueWithDeadlines,
		queueWithCancels,
	} {
		cells = append(cells, cell{fmt.Sprintf("alone/handler/%v", handler), func(t *testing.T) *process {
			p := start(t, polling.new())
			defer handler.loop(t.Context(), p)()
			time.Sleep(2 * time.Minute)
			return p
		}})
	}
	return cells
}

// handlerRivalCells count the tries of other processes behind such a service.
func handlerRivalCells() (cells []cell) {
	for _, handler := range []caller{queueWithDeadlines, queueWithCancels} {
		for _, rival := range []struct {
			name     string
			rest     time.Duration
			tries    int
			restarts bool // after each try, so it never asks for a pause
		}{
			{name: "frequent", rest: 200 * ms, tries: 1000},
			{name: "rare", rest: 7 * time.Second, tries: 500},
			{name: "single", rest: 200 * ms, tries: 1000, restarts: true},
		} {
			cells = append(cells, cell{fmt.Sprintf("rival/handler/%v/%s", handler, rival.name), func(t *testing.T) *process {
				server := polling.new()
				defer handler.loop(t.Context(), start(t, server))()
				p := start(t, server)
				random := rand.New(rand.NewPCG(1, 0))
				for range rival.tries {
					caller{rest: rival.rest, try: true}.call(t.Context(), p, random)
					if rival.restarts {
						p.connect(t, server)
					}
				}
				return p
			}})
		}
	}
	return cells
}
