// The grpc-go side of the suite. Messages are plain bytes, so it needs no generated code.
//
//	go-client call TARGET PORT   makes calls on request, exactly as grpcio_client.py does
//	go-client serve NAME PORT    answers every call with NAME, and stops gracefully on SIGTERM
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	_ "google.golang.org/grpc/xds"
)

const (
	concurrentCalls = 4
	callTimeout     = 30 * time.Second
)

func main() {
	err := errors.New("usage: go-client call TARGET PORT | serve NAME PORT")
	switch {
	case len(os.Args) == 4 && os.Args[1] == "call":
		err = call(os.Args[2], os.Args[3])
	case len(os.Args) == 4 && os.Args[1] == "serve":
		err = serve(os.Args[2], os.Args[3])
	}
	if err != nil {
		log.Fatal(err)
	}
}

type batch struct {
	Count   int
	Method  string
	Headers map[string]string
	Body    string
}

type outcome struct {
	Instance string `json:"instance,omitempty"`
	Error    string `json:"error,omitempty"`
}

func call(target, port string) error {
	channel, err := grpc.NewClient(target, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer channel.Close()
	handle := func(response http.ResponseWriter, request *http.Request) {
		var next batch
		if err := json.NewDecoder(request.Body).Decode(&next); err != nil {
			http.Error(response, err.Error(), http.StatusBadRequest)
		} else if err := json.NewEncoder(response).Encode(next.run(channel)); err != nil {
			log.Print(err)
		}
	}
	return http.ListenAndServe("127.0.0.1:"+port, http.HandlerFunc(handle))
}

func (b batch) run(channel *grpc.ClientConn) []outcome {
	outcomes := make([]outcome, b.Count)
	var workers sync.WaitGroup
	for first := range concurrentCalls {
		workers.Go(func() {
			for i := first; i < b.Count; i += concurrentCalls {
				outcomes[i] = b.callOnce(channel)
			}
		})
	}
	workers.Wait()
	return outcomes
}

func (b batch) callOnce(channel *grpc.ClientConn) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	ctx = metadata.NewOutgoingContext(ctx, metadata.New(b.Headers))
	var instance string
	err := channel.Invoke(ctx, b.Method, b.Body, &instance, grpc.ForceCodec(stringCodec{}))
	if err != nil {
		return outcome{Error: err.Error()}
	}
	return outcome{Instance: instance}
}

// serve delays its response if the request is a duration, such as "10ms".
func serve(name, port string) error {
	answer := func(_ any, stream grpc.ServerStream) error {
		var body string
		if err := stream.RecvMsg(&body); err != nil {
			return err
		}
		if delay, err := time.ParseDuration(body); err == nil {
			time.Sleep(delay)
		}
		return stream.SendMsg(name)
	}
	server := grpc.NewServer(
		grpc.ForceServerCodec(stringCodec{}),
		grpc.UnknownServiceHandler(answer),
	)
	terminated, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	context.AfterFunc(terminated, server.GracefulStop)
	listener, err := net.Listen("tcp", "127.0.0.1:"+port)
	if err != nil {
		return err
	}
	return server.Serve(listener)
}

type stringCodec struct{}

func (stringCodec) Name() string { return "string" }

func (stringCodec) Marshal(message any) ([]byte, error) { return []byte(message.(string)), nil }

func (stringCodec) Unmarshal(data []byte, message any) error {
	*message.(*string) = string(data)
	return nil
}
