package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	nacos "github.com/nacos-group/nacos-sdk-go/v2/api/grpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/anypb"
)

// A connection speaks Nacos' gRPC protocol directly. The real client writes a file for each list,
// and cannot choose its source address. Any failure ends the program.
type connection struct {
	requests nacos.RequestClient
	token    string
}

type object = map[string]any

// A push has the fields that the benchmark reads from the server's messages.
type push struct {
	RequestID   string
	DataID      string
	ServiceInfo struct {
		Name  string
		Hosts []struct{ Weight float64 }
	}
}

func login(server netip.AddrPort, password string) string {
	address := fmt.Sprintf("http://%s:%d/nacos/v1/auth/users/login", server.Addr(), server.Port()-1000)
	response, err := http.PostForm(address, url.Values{"username": {"load"}, "password": {password}})
	check(err)
	defer response.Body.Close()
	var session struct{ AccessToken string }
	check(json.NewDecoder(response.Body).Decode(&session))
	return session.AccessToken
}

func connect(server netip.AddrPort, source net.IP, token string, onPush func(push)) *connection {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source}}
	channel, err := grpc.Dial(server.String(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithReadBufferSize(4096),
		grpc.WithWriteBufferSize(4096),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", address)
		}))
	check(err)
	c := &connection{nacos.NewRequestClient(channel), token}
	c.call("ServerCheckRequest", object{})

	stream, err := nacos.NewBiRequestStreamClient(channel).RequestBiStream(context.Background())
	check(err)
	check(stream.Send(c.payload("ConnectionSetupRequest", object{
		"clientVersion": "load", "labels": object{"source": "sdk"},
	})))
	// The real client also waits this long for the server to read the set-up.
	time.Sleep(100 * time.Millisecond)
	go c.receive(stream, onPush)
	go func() {
		for range time.Tick(5 * time.Second) {
			c.call("HealthCheckRequest", object{})
		}
	}()
	return c
}

func (c *connection) call(name string, request object) {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	response, err := c.requests.Request(ctx, c.payload(name, request))
	check(err)
	var result struct{ ResultCode int }
	check(json.Unmarshal(response.Body.Value, &result))
	if result.ResultCode != 200 {
		log.Fatalf("%s failed: %s", name, response.Body.Value)
	}
}

func (c *connection) receive(stream nacos.BiRequestStream_RequestBiStreamClient, onPush func(push)) {
	for {
		payload, err := stream.Recv()
		check(err)
		var message push
		check(json.Unmarshal(payload.Body.Value, &message))
		onPush(message)
		name := strings.TrimSuffix(payload.Metadata.Type, "Request") + "Response"
		check(stream.Send(c.payload(name, object{"resultCode": 200, "requestId": message.RequestID})))
	}
}

func (c *connection) payload(name string, body object) *nacos.Payload {
	encoded, err := json.Marshal(body)
	check(err)
	return &nacos.Payload{
		Metadata: &nacos.Metadata{Type: name, Headers: map[string]string{"accessToken": c.token}},
		Body:     &anypb.Any{Value: encoded},
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
