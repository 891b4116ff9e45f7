package feed

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

func TestAReaderGoesOnAfterItsLastWholeEventAndEndsAtARefusal(t *testing.T) {
	streams := map[string]string{
		"": "event: reset\r\nid: 0\r\ndata: {}\r\n\r\n: note\n\n" +
			"event: key\nid: 7.0-a\ndata: {\"Name\":\"a\",\"More\":true}\n\n" +
			"event: key\nid: 7-a\ndata: {\"Name\":\"cut off\"}\n",
		"7.0-a": "event: key\nid: 7-a\ndata: {\"Name\":\"b\"}\n\n" +
			"event: error\ndata: {\"Status\":403,\"Message\":\"no\"}\n\n",
	}
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Consul-Token") == "secret" && r.FormValue("topic") == "kv:a&b" {
			fmt.Fprint(w, streams[r.FormValue("from")])
		}
	}))
	defer agent.Close()
	reader := Reader{Address: agent.URL, Token: "secret", Topics: []string{"kv:a&b"}}
	var seen []string
	for event, err := range reader.Events(context.Background()) {
		if seen = append(seen, fmt.Sprint(event.Type, event.Name, " ", err)); len(seen) > 5 {
			break
		}
	}
	expected := []string{
		"reset <nil>", "keya <nil>", " unexpected EOF", "keyb <nil>",
		" Unexpected response code: 403 (no)",
	}
	if !slices.Equal(seen, expected) || reader.From != "7-a" {
		t.Fatalf("%q until %s", seen, reader.From)
	}
}

func TestTribunesVariablesApplyUnlessConsulsAreSet(t *testing.T) {
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "event: key\nid: 1\ndata: {\"Name\":%q}\n\n", r.Header.Get("X-Consul-Token"))
	}))
	defer agent.Close()
	t.Setenv("CONSUL_HTTP_ADDR", "")
	t.Setenv("TRIBUNE_HTTP_ADDR", agent.URL)
	t.Setenv("TRIBUNE_HTTP_TOKEN", "tribune")
	for consulToken, expected := range map[string]string{"": "tribune", "consul": "consul"} {
		t.Setenv("CONSUL_HTTP_TOKEN", consulToken)
		reader := Reader{Topics: []string{"kv:a"}}
		for event, err := range reader.Events(context.Background()) {
			if err != nil || event.Name != expected {
				t.Errorf("sent the token %q instead of %q: %v", event.Name, expected, err)
			}
			break
		}
	}
}
