// Frozen uses every exported name of the Go clients as of commit 6fa6712a. Never edit it: if it
// fails, a change has broken the programs of users.
//
// It needs a fresh `tribune agent -dev -node node1`, with its address in CONSUL_HTTP_ADDR.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"reflect"
	"time"

	"tribune.example/api"
	"tribune.example/feed"
)

// Only a program that hangs reaches this limit, even on a busy machine.
const runTimeMax = 3 * time.Minute

func main() {
	time.AfterFunc(runTimeMax, func() { panic("timed out") })
	client := must(api.NewClient(api.DefaultConfig()))
	waitUntil(func() bool {
		checks, _, err := client.Health().Node("node1", nil)
		return err == nil && len(checks) > 0
	})
	for _, area := range []struct {
		name string
		run  func(*api.Client)
	}{
		{"keys", keys},
		{"locks", locks},
		{"services", services},
		{"balancing", balancing},
		{"feed", feedEvents},
		{"feed refusal", feedRefusal},
	} {
		area.run(client)
		fmt.Println("ok", area.name)
	}
}

func keys(client *api.Client) {
	kv := client.KV()
	must(kv.Put(&api.KVPair{Key: "go/key", Value: []byte("one"), Flags: 7}, nil))
	pair := value(kv.Get("go/key", &api.QueryOptions{RequireConsistent: true}))
	equal(string(pair.Value), "one")
	equal(pair.Flags, 7)
	pair.Value = []byte("two")
	equal(value(kv.CAS(pair, nil)), true)
	equal(value(kv.CAS(pair, nil)), false)
	ops := api.TxnOps{{KV: &api.KVTxnOp{Verb: api.KVDelete, Key: "go/key"}}}
	isApplied, _, _, err := client.Txn().Txn(ops, nil)
	check(err)
	equal(isApplied, true)
	equal(value(kv.Get("go/key", nil)), nil)
}

func locks(client *api.Client) {
	lock := must(client.LockOpts(&api.LockOptions{Key: "go/lock", SessionTTL: "10m"}))
	must(lock.Lock(nil))
	session := value(client.KV().Get("go/lock", nil)).Session
	equal(value(client.Session().Info(session, nil)).Node, "node1")
	check(lock.Unlock())
	equal(errors.Is(lock.Unlock(), api.ErrLockNotHeld), true)
}

func services(client *api.Client) {
	agent := client.Agent()
	equal(must(agent.NodeName()), "node1")
	check(agent.ServiceRegister(&api.AgentServiceRegistration{Name: "go-web", Port: 8080}))
	equal(passingInstance(client, "go-web").Port, 8080)
	check(agent.ServiceDeregister("go-web"))
	equal(must(agent.Services())["go-web"], nil)
	equal(agent.ServiceRegister("go-web") != nil, true)
}

func balancing(client *api.Client) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	go http.Serve(listener, http.NotFoundHandler())
	port := listener.Addr().(*net.TCPAddr).Port
	service := &api.LoadBalancedService{Name: "go-balanced", Tags: []string{"web"}, Port: port}
	check(client.Agent().ServiceRegister(service))
	instance := passingInstance(client, service.Name)
	equal(instance.ID, fmt.Sprintf("go-balanced-%d", port))
	equal(instance.Tags, service.Tags)
	equal(api.BalancedMeta, "load-balanced")
	equal(instance.Meta[api.BalancedMeta], "true")
	check(client.Agent().ServiceDeregister(instance.ID))
}

func feedEvents(client *api.Client) {
	must(client.KV().Put(&api.KVPair{Key: "go/feed/a", Value: []byte("one")}, nil))
	reader := feed.Reader{Topics: []string{"kv:go/feed/"}, Values: "both"}
	next, stop := iter.Pull2(reader.Events(context.Background()))
	await := func(eventType string) feed.Event {
		for {
			event, err, isOpen := next()
			check(err)
			equal(isOpen, true)
			if event.Type == eventType {
				return event
			}
		}
	}
	await("reset")
	var pair api.KVPair
	check(json.Unmarshal(await("key").After, &pair))
	equal(string(pair.Value), "one")
	equal(await("ready").KnownLeader, true)
	stop()

	// The reader resumes where it stopped.
	must(client.KV().Delete("go/feed/a", nil))
	next, stop = iter.Pull2(reader.Events(context.Background()))
	defer stop()
	event := await("key")
	equal(event.Name, "go/feed/a")
	equal(event.Deleted, true)
}

func feedRefusal(*api.Client) {
	reader := feed.Reader{Topics: []string{"no-such-topic"}}
	var refusal *feed.Refusal
	for _, err := range reader.Events(context.Background()) {
		equal(errors.As(err, &refusal), true)
	}
	equal(refusal.Status, http.StatusBadRequest)
}

func passingInstance(client *api.Client, service string) *api.AgentService {
	var entries []*api.ServiceEntry
	waitUntil(func() bool {
		entries = value(client.Health().Service(service, "", true, nil))
		return len(entries) == 1
	})
	return entries[0].Service
}

func waitUntil(isDone func() bool) {
	for ticks := time.Tick(50 * time.Millisecond); !isDone(); {
		<-ticks
	}
}

func equal[T any](got, want T) {
	if !reflect.DeepEqual(got, want) {
		panic(fmt.Sprintf("got %v, want %v", got, want))
	}
}

// value drops the metadata of a response.
func value[T, M any](result T, _ M, err error) T {
	return must(result, err)
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
