package pgbackend

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// session is one connection to the server. Statements of many goroutines travel on it, in the order in which they were
// sent; no caller's ctx ever ends it. Their answers are taken in one after the other: by the session's own goroutine or, while one
// statement follows the other, by a caller who waits for one.
//
// Each statement is one message of the simple protocol. That is more than taste: idle_session_timeout, on which all rests,
// runs only after the server has answered a whole message. A client of the extended protocol that is cut off between its Parse
// and its Sync leaves the server waiting without any timer, and its locks are held for ever.
type session struct {
	conn      net.Conn
	frontend  *pgproto3.Frontend
	pid       string // of the server's process; behind a pooler not that of the handshake
	started   string // when that process began, in seconds: numbers of processes come again. Empty if the user may not know
	holds     bool   // it is there to hold locks
	mark      int64  // then behind a pooler it has this advisory lock, by which it is known
	jumps     string // the advisory lock that it shares if it draws from the sequence: see tokens.jump
	breaksOff bool   // reading can be broken off and goes on afterwards: with sockets, but not with every tunnel
	notify    func(payload string)

	answer statement // that is coming in. It belongs to who reads, as the next three do
	fatal  error     // for which the server ends the session
	broken error     // why nothing more can be read
	until  time.Time // when reading is broken off; zero for never

	mu       sync.Mutex
	reading  bool          // somebody takes answers in, or is about to
	turn     chan struct{} // tells the session's own goroutine that it is the one; room for one
	pending  []*statement  // sent or to be sent, not answered
	out      []byte        // to be sent
	unread   int           // bytes sent since the last answer
	flushing bool
	closing  bool
	err      error         // why it ended
	ended    chan struct{} // closed then
	over     bool          // the server itself said so: its process has let all locks go
	gone     chan struct{} // closed when that is certain
	onEnd    func()        // runs once, on the session's own goroutine
	writers  sync.WaitGroup
}

// statement is one message and its answer.
type statement struct {
	start   time.Time // before it was sent
	asksRow bool      // whether the answer always has one
	rows    [][]string
	notices []string // the texts of each INFO
	err     error
	finish  func(*statement) // runs on the goroutine that reads, in the order of the server
	done    chan struct{}
}

// inline is how much may be under way without an answer so that one more write surely does not block.
const inline = 8 << 10

func newSession(conn net.Conn, frontend *pgproto3.Frontend) *session {
	s := &session{conn: conn, frontend: frontend, reading: true, turn: make(chan struct{}, 1), ended: make(chan struct{}), gone: make(chan struct{})}
	if layer, ok := conn.(*tls.Conn); ok {
		conn = layer.NetConn()
	}
	_, socket := conn.(syscall.Conn)
	_, like := conn.(interface{ ReadsOnAfterDeadline() }) // as those of the tests
	s.breaksOff = socket || like
	return s
}

// begin reads what the server sends until the session ends. onEnd then learns of it.
func (s *session) begin(workers *sync.WaitGroup) {
	workers.Go(func() {
		err := s.read()
		s.mu.Lock()
		s.err = fmt.Errorf("the session has ended: %w", err)
		left := s.pending
		s.pending = nil
		if len(left) > 0 {
			left[0].rows = s.answer.rows
		}
		close(s.ended)
		if s.over {
			close(s.gone)
		}
		s.mu.Unlock()
		_ = s.conn.Close() // whatever it says, the session is over
		for _, st := range left {
			st.complete(s.err)
		}
		s.mu.Lock()
		onEnd := s.onEnd
		s.mu.Unlock()
		if onEnd != nil {
			onEnd()
		}
	})
}

func (st *statement) complete(err error) {
	if err != nil {
		st.err = err
	}
	if st.finish != nil {
		st.finish(st)
	}
	close(st.done)
}

// enqueue puts a statement behind those that were sent before. It goes out with the next flush, and its answer is there
// when done is closed. An error says that it will never go out; finish is not called then.
func (s *session) enqueue(sql string, finish func(*statement)) (*statement, error) {
	asksRow := strings.HasPrefix(sql, "EXECUTE ") || strings.HasPrefix(sql, "SELECT pg_advisory") || strings.HasPrefix(sql, "SELECT pg_backend_pid()")
	return s.put(&pgproto3.Query{String: sql}, asksRow, finish)
}

// insist is enqueue for a statement without which the session is no good: if it fails the session ends.
func (s *session) insist(sql string) error {
	_, err := s.enqueue(sql, func(st *statement) {
		if st.err != nil {
			s.cut()
		}
	})
	return err
}

// put is enqueue for any message that the server answers with ReadyForQuery.
func (s *session) put(message pgproto3.FrontendMessage, asksRow bool, finish func(*statement)) (*statement, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return nil, s.err
	}
	if s.closing {
		return nil, errEnding
	}
	st := &statement{start: time.Now(), asksRow: asksRow, finish: finish, done: make(chan struct{})}
	size := len(s.out)
	var err error
	if s.out, err = message.Encode(s.out); err != nil {
		s.out = s.out[:size]
		return nil, err
	}
	s.pending = append(s.pending, st)
	s.unread += len(s.out) - size
	return st, nil
}

// flush sends what is to be sent, and sees to it that the answers are read.
func (s *session) flush() {
	s.mu.Lock()
	if len(s.pending) > 0 {
		s.call()
	}
	s.mu.Unlock()
	s.push()
}

// push sends what is to be sent.
func (s *session) push() {
	s.mu.Lock()
	if s.flushing || len(s.out) == 0 || s.err != nil {
		s.mu.Unlock()
		return
	}
	s.flushing = true
	mayBlock := s.unread > inline
	if mayBlock && !s.closing { // the link may be down, and a caller must not hang with it
		s.writers.Go(s.write)
	}
	s.mu.Unlock()
	if !mayBlock {
		s.write()
	}
}

// send is enqueue and flush.
func (s *session) send(sql string, finish func(*statement)) (*statement, error) {
	st, err := s.enqueue(sql, finish)
	if err == nil {
		s.flush()
	}
	return st, err
}

// write sends what is to be sent, also what others add meanwhile.
func (s *session) write() {
	var spare []byte
	for {
		s.mu.Lock()
		if len(s.out) == 0 || s.err != nil {
			s.flushing = false
			s.mu.Unlock()
			return
		}
		out := s.out
		s.out = spare
		s.mu.Unlock()
		if _, err := s.conn.Write(out); err != nil {
			s.cut()
		}
		spare = out[:0]
	}
}

// ask sends a statement and waits for its answer. A ctx that ends ends the waiting only.
func (s *session) ask(ctx context.Context, sql string) (*statement, error) {
	st, err := s.enqueue(sql, nil)
	if err != nil {
		return nil, err
	}
	s.exchange(st.done)
	return st.wait(ctx)
}

func (st *statement) wait(ctx context.Context) (*statement, error) {
	select {
	case <-st.done:
		return st, st.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// To be woken by another goroutine takes a third of the time of a short statement. So callers read for a moment after the session's own
// goroutine has taken an answer in.
const (
	lent    = 4 * time.Millisecond // for which a caller reads at most, whatever its ctx says
	lending = 5 * time.Millisecond // after which the session's own goroutine reads again, and sees the session end
)

// read takes in what the server sends until the connection ends.
func (s *session) read() error {
	pause := time.NewTimer(lending)
	defer pause.Stop()
	for s.broken == nil { // else a caller has found out
		if !s.until.IsZero() {
			s.until = time.Time{}
			_ = s.conn.SetReadDeadline(s.until) // fails if the connection is closed, and so does reading
		}
		for done := false; !done; done = s.leave() {
			if err := s.take(); err != nil {
				return err
			}
		}
		s.rest(pause)
	}
	return s.broken
}

// rest leaves the answers to callers until one of them has to be relieved, or none has come for a while.
func (s *session) rest(pause *time.Timer) {
	for {
		pause.Reset(lending)
		select {
		case <-s.turn:
			return
		case <-pause.C:
		}
		s.mu.Lock()
		free := !s.reading
		s.reading = true
		s.mu.Unlock()
		if free {
			return
		}
	}
}

// leave ends the reading if all statements are answered.
func (s *session) leave() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reading = len(s.pending) > 0
	return !s.reading
}

// call sees to it that somebody reads. It is called with mu held.
func (s *session) call() {
	if !s.reading {
		s.reading = true
		s.turn <- struct{}{}
	}
}

// exchange is flush for who waits until done is closed by an answer: if nobody else reads it does so itself, for a moment. It sends first: what
// others add to that may block until the answers are read.
func (s *session) exchange(done <-chan struct{}) {
	if !s.breaksOff {
		s.flush()
		return
	}
	s.push()
	s.mu.Lock()
	mine := !s.reading && len(s.pending) > 0
	s.reading = s.reading || mine
	s.mu.Unlock()
	if mine && !s.readUntil(done) {
		s.turn <- struct{}{}
	}
}

// readUntil takes answers in until done is closed. It answers true if there are no more; else somebody else has to go on.
func (s *session) readUntil(done <-chan struct{}) (all bool) {
	if now := time.Now(); s.until.Sub(now) < lent/2 { // to set it takes a while
		s.until = now.Add(lent)
		if s.conn.SetReadDeadline(s.until) != nil {
			return false
		}
	}
	for !isClosed(done) {
		switch err := s.take(); {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return false
		case err != nil:
			s.broken = err
			return false
		case s.leave():
			return true
		}
	}
	return false
}

// cut ends the connection. What the server does then it does by itself.
func (s *session) cut() {
	_ = s.conn.Close() // whatever it says, nothing more is read
	s.mu.Lock()
	defer s.mu.Unlock()
	s.call()
}

// take takes in what the server sends until it has answered a statement.
func (s *session) take() error {
	st := &s.answer
	for {
		message, err := s.frontend.Receive()
		if err != nil {
			if s.fatal != nil && !errors.Is(err, os.ErrDeadlineExceeded) { // its process has ended only now
				return s.fatal
			}
			if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
				err = errors.New("the server has closed the connection")
			}
			return err
		}
		switch m := message.(type) {
		case *pgproto3.DataRow:
			row := make([]string, len(m.Values))
			for i, value := range m.Values {
				row[i] = string(value)
			}
			st.rows = append(st.rows, row)
		case *pgproto3.FunctionCallResponse:
			st.rows = append(st.rows, []string{string(m.Result)})
		case *pgproto3.NoticeResponse:
			if m.SeverityUnlocalized == "INFO" {
				st.notices = append(st.notices, m.Message)
			}
		case *pgproto3.NotificationResponse:
			s.mu.Lock()
			notify := s.notify
			s.mu.Unlock()
			if notify != nil {
				notify(m.Payload)
			}
		case *pgproto3.ErrorResponse:
			pgErr := pgconn.ErrorResponseToPgError(m)
			severity := cmp.Or(pgErr.SeverityUnlocalized, pgErr.Severity) // poolers send only one of them
			if severity == "FATAL" || severity == "PANIC" {
				s.fatal = pgErr
				s.mu.Lock()
				s.over = endsProcess(pgErr.Code)
				s.mu.Unlock()
			} else if st.err == nil {
				st.err = pgErr
			}
		case *pgproto3.ReadyForQuery:
			s.mu.Lock()
			if len(s.pending) == 0 {
				s.mu.Unlock()
				return errors.New("the server answered what nobody asked")
			}
			next := s.pending[0]
			s.pending[0] = nil
			s.pending = s.pending[1:]
			if len(s.pending) == 0 {
				s.unread = 0
			}
			s.mu.Unlock()
			next.rows, next.notices, err = st.rows, st.notices, st.err
			*st = statement{}
			if next.asksRow && err == nil && len(next.rows) == 0 {
				err = errOutOfStep
			}
			next.complete(err)
			if errors.Is(err, errOutOfStep) {
				return err
			}
			return nil
		}
	}
}

// endsProcess is true for the reasons for which a server's own process tells that it ends. A pooler's are others.
func endsProcess(code string) bool { return strings.HasPrefix(code, "57P0") }

// stalled is true if the oldest statement has not been answered for that long.
func (s *session) stalled(d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.pending) > 0 && time.Since(s.pending[0].start) > d
}

func (s *session) alive() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err == nil && !s.closing
}

// fate is why the session ended; nil while it lives.
func (s *session) fate() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// last tells whether the server's own process has said that it ends, as the last it said.
func (s *session) last() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.over
}

// certain is true if the server's process surely has let its locks go.
func (s *session) certain() bool { return isClosed(s.gone) }

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// vanished notes that the server's process was looked for and is no more.
func (s *session) vanished() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.certain() {
		close(s.gone)
	}
}

// close ends the session in good order as far as that is possible at once.
func (s *session) close() {
	s.mu.Lock()
	busy := s.flushing
	s.closing = true
	s.mu.Unlock()
	if !busy {
		_ = s.conn.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		_, _ = s.conn.Write([]byte{'X', 0, 0, 0, 4}) // the server sees the end of the connection anyway
	}
	s.cut()
	<-s.ended
	s.writers.Wait()
}

// errOutOfStep ends a session on which an answer is not the one to what was asked: nobody knows what it holds.
var errOutOfStep = errors.New("the server's answer has no row: it is not the one to this question")

var errEnding = errors.New("the session is being closed")

// listen says who hears of notifications and of the end from now on. If that has come already, nobody hears of it.
func (s *session) listen(notify func(payload string), onEnd func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.notify, s.onEnd = notify, onEnd
}
