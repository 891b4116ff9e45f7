// Package feed reads the feed of a Tribune agent: all rows of some topics once, and then each change.
//
//	reader := feed.Reader{Topics: []string{"service:web"}}
//	for event, err := range reader.Events(ctx) {
//		...
//	}
package feed

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

const (
	// An agent sends something every five seconds.
	silenceMax = 20 * time.Second
	pauseMin   = 100 * time.Millisecond
	pauseMax   = 30 * time.Second
	// Far more than two rows need.
	lineBytesMax    = 256 << 20
	refusalBytesMax = 64 << 10
)

// Reader says what to read, and remembers where it stopped.
type Reader struct {
	// Topics are service:NAME, services, nodes, kv:PREFIX, key:NAME, checks, checks:node:NAME and
	// checks:service:NAME.
	Topics []string
	// Filter is an expression as for the lists of the API.
	Filter string
	// Values is "new", "both" or "hash".
	Values string
	// From is the id of an event, an index, "now", or empty for a snapshot. Each event updates it.
	From string
	// Address defaults to CONSUL_HTTP_ADDR or TRIBUNE_HTTP_ADDR, and then to 127.0.0.1:8500.
	// It may have a scheme.
	Address string
	// Token defaults to CONSUL_HTTP_TOKEN or TRIBUNE_HTTP_TOKEN.
	Token string
	// Client defaults to http.DefaultClient. It must have no Timeout.
	Client *http.Client
}

// Event is one event of the feed.
type Event struct {
	// Type is key, instance, node or check for a row. After reset, forget all rows: the present
	// ones follow, and then ready. A bookmark says that nothing has changed.
	Type  string `json:"-"`
	Index uint64
	// Node and Name identify the row.
	Node, Name, Service string
	Deleted             bool
	// More is true if further events belong to the same write or snapshot.
	More bool
	Hash string
	// Before and After decode as KVPair, ServiceEntry, Node or HealthCheck of the API client.
	Before, After json.RawMessage
	// Reason is that of a reset.
	Reason string
	// LastContact is the age of the data in milliseconds, at ready and bookmark.
	LastContact uint64
	KnownLeader bool
}

// Refusal is an error that the agent has sent.
type Refusal struct {
	Status  int
	Message string
}

func (r *Refusal) Error() string {
	return fmt.Sprintf("Unexpected response code: %d (%s)", r.Status, r.Message)
}

// Events yields each event once. After an error it pauses, and goes on where it stopped. It ends
// with the context, or after a refusal that another attempt would not change.
func (r *Reader) Events(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
			err := r.read(ctx, func(event Event) bool {
				if event.Type != "reset" && !event.More {
					pause = pauseMin
				}
				return yield(event, nil)
			})
			if err == nil || ctx.Err() != nil || !yield(Event{}, err) || isFinal(err) {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(pause/2 + rand.N(pause/2)):
			}
		}
	}
}

func isFinal(err error) bool {
	var refusal *Refusal
	return errors.As(err, &refusal) && refusal.Status < 500 &&
		refusal.Status != http.StatusTooManyRequests
}

// read reads one connection. It returns nil if the caller has had enough.
func (r *Reader) read(ctx context.Context, yield func(Event) bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(silenceMax, func() { cancel(errors.New("the agent is silent")) })
	defer silence.Stop()
	body, err := r.open(ctx)
	if err != nil {
		return err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, lineBytesMax)
	for fields := map[string]string{}; lines.Scan(); silence.Reset(silenceMax) {
		if name, value, _ := strings.Cut(lines.Text(), ":"); lines.Text() != "" {
			fields[name] = strings.TrimPrefix(value, " ")
			continue
		}
		if fields["data"] == "" {
			continue
		}
		event, err := decode(fields["event"], []byte(fields["data"]))
		if err != nil {
			return err
		}
		r.From = cmp.Or(fields["id"], r.From)
		clear(fields)
		silence.Stop()
		if !yield(event) {
			return nil
		}
	}
	return cmp.Or(context.Cause(ctx), lines.Err(), io.ErrUnexpectedEOF)
}

func decode(name string, data []byte) (Event, error) {
	if name == "error" {
		refusal := &Refusal{}
		return Event{}, cmp.Or[error](json.Unmarshal(data, refusal), refusal)
	}
	event := Event{Type: name}
	err := json.Unmarshal(data, &event)
	return event, err
}

func (r *Reader) open(ctx context.Context) (io.ReadCloser, error) {
	address := cmp.Or(r.Address, os.Getenv("CONSUL_HTTP_ADDR"), os.Getenv("TRIBUNE_HTTP_ADDR"), "127.0.0.1:8500")
	if !strings.Contains(address, "://") {
		address = "http://" + address
	}
	query := url.Values{
		"topic": r.Topics, "filter": {r.Filter}, "values": {r.Values}, "from": {r.From},
	}
	target := strings.TrimSuffix(address, "/") + "/v1/feed?" + query.Encode()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return nil, err
	}
	token := cmp.Or(r.Token, os.Getenv("CONSUL_HTTP_TOKEN"), os.Getenv("TRIBUNE_HTTP_TOKEN"))
	if token != "" {
		request.Header.Set("X-Consul-Token", token)
	}
	response, err := cmp.Or(r.Client, http.DefaultClient).Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, refusalBytesMax))
	return nil, &Refusal{response.StatusCode, strings.TrimSpace(string(text))}
}
