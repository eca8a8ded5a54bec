package kubebackend_test

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strconv"
	"sync"
)

// mockAPI keeps Leases as the API server does, but without watches, pages or managedFields.
type mockAPI struct {
	mu      sync.Mutex
	leases  map[string]mockLease
	version int
}

type mockLease struct {
	Metadata map[string]any `json:"metadata"`
	Spec     map[string]any `json:"spec"`
}

func newMock() *mockAPI { return &mockAPI{leases: make(map[string]mockLease)} }

func startMock() *httptest.Server { return httptest.NewServer(newMock()) }

func (m *mockAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var sent mockLease
	_ = json.NewDecoder(r.Body).Decode(&sent)
	name := path.Base(r.URL.Path)
	if r.Method == http.MethodPost {
		name = fmt.Sprint(sent.Metadata["name"])
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	stored, exists := m.leases[name]
	switch {
	case name == "readyz":
	case name == "leases":
		_ = json.NewEncoder(w).Encode(map[string][]mockLease{"items": slices.Collect(maps.Values(m.leases))})
	case r.Method != http.MethodPost && !exists:
		writeStatus(w, http.StatusNotFound, "not found")
	case r.Method == http.MethodGet:
		_ = json.NewEncoder(w).Encode(stored)
	case sent.Metadata["resourceVersion"] != stored.Metadata["resourceVersion"]:
		writeStatus(w, http.StatusConflict, "the object has been modified")
	default:
		m.version++
		sent.Metadata["uid"], sent.Metadata["resourceVersion"] = "uid", strconv.Itoa(m.version)
		m.leases[name] = sent
		_ = json.NewEncoder(w).Encode(sent)
	}
}

func writeStatus(w http.ResponseWriter, code int, message string) {
	w.WriteHeader(code)
	_, _ = io.WriteString(w, `{"kind": "Status", "details": {"kind": "leases"}, "message": `+strconv.Quote(message)+`}`)
}
