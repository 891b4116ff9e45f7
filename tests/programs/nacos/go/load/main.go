// Opens many Nacos connections to an agent on this machine. It prints the agent's memory, and the
// time until a change has reached all subscribers. `benchmark.py` starts the cluster for it.
package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	group               = "DEFAULT_GROUP"
	watched             = "watched"
	instancesPerService = 10
	// An agent limits the connections from one address.
	connectionsPerSource = 1000
	concurrentDials      = 64
	deadline             = time.Minute
)

// A fleet counts the pushes that tell its subscribers of the current change.
type fleet struct {
	connections []*connection
	weight      atomic.Int64
	arrivals    chan time.Time
}

func main() {
	address := flag.String("address", "", "the loopback address of the agent's gRPC port")
	password := flag.String("password", "", "the secret of a token")
	pid := flag.Int("pid", 0, "the agent's process")
	connections := flag.Int("connections", 10000, "connections that each register and subscribe")
	subscribers := flag.Int("subscribers", 1000, "how many of them watch the changes")
	changes := flag.Int("changes", 20, "changes of each kind")
	flag.Parse()
	server, err := netip.ParseAddrPort(*address)
	check(err)
	if !server.Addr().IsLoopback() || *subscribers > *connections || *changes < 1 {
		log.Fatal("expected a loopback address, a connection for each subscriber, and a change")
	}

	token := login(server, *password)
	fmt.Printf("resident memory without connections: %d MB\n", residentMegabytes(*pid))
	started := time.Now()
	f := &fleet{arrivals: make(chan time.Time, *subscribers)}
	f.open(server, token, *connections)
	fmt.Printf("resident memory with %d connections: %d MB (opened in %.1f s)\n",
		*connections, residentMegabytes(*pid), time.Since(started).Seconds())

	writer := connect(server, net.IPv4(127, 1, 0, 0), token, func(push) {})
	watchers := f.connections[:*subscribers]
	for _, watcher := range watchers {
		subscribe(watcher, watched)
		watcher.call("ConfigBatchListenRequest", object{
			"listen":               true,
			"configListenContexts": []object{{"tenant": "", "group": group, "dataId": watched, "md5": ""}},
		})
	}
	f.measure("an instance", len(watchers), *changes, func(number int) {
		f.weight.Store(int64(number))
		register(writer, watched, 1, number)
	})
	f.measure("a configuration", len(watchers), *changes, func(number int) {
		writer.call("ConfigPublishRequest", object{
			"tenant": "", "group": group, "dataId": watched, "content": strconv.Itoa(number),
		})
	})
	fmt.Printf("resident memory after the changes: %d MB\n", residentMegabytes(*pid))
}

// open makes each connection provide one service, and subscribe to the previous one.
func (f *fleet) open(server netip.AddrPort, token string, count int) {
	f.connections = make([]*connection, count)
	var dials sync.WaitGroup
	slots := make(chan struct{}, concurrentDials)
	for index := range count {
		slots <- struct{}{}
		dials.Go(func() {
			source := net.IPv4(127, 1, 0, byte(1+index/connectionsPerSource))
			c := connect(server, source, token, f.newSubscriber())
			service := index / instancesPerService
			register(c, fmt.Sprintf("service-%d", service+1), 1+index%instancesPerService, 1)
			subscribe(c, fmt.Sprintf("service-%d", service))
			f.connections[index] = c
			<-slots
		})
	}
	dials.Wait()
}

// newSubscriber returns the handler for one connection's pushes. It counts each list only once.
func (f *fleet) newSubscriber() func(push) {
	var counted float64
	return func(message push) {
		if message.DataID == watched {
			f.arrivals <- time.Now()
		}
		list := message.ServiceInfo
		if list.Name != watched || len(list.Hosts) == 0 {
			return
		}
		if weight := list.Hosts[0].Weight; weight != counted && weight == float64(f.weight.Load()) {
			counted = weight
			f.arrivals <- time.Now()
		}
	}
}

// measure times each change from the start of its request until the last subscriber has its push.
func (f *fleet) measure(subject string, subscribers, changes int, change func(number int)) {
	var delays []time.Duration
	for number := 1; number <= changes; number++ {
		// Collect garbage now, so that no collection starts in the timed part.
		runtime.GC()
		// The pause lets the agent read the acknowledgements of the previous pushes.
		time.Sleep(500 * time.Millisecond)
		if len(f.arrivals) > 0 {
			log.Fatalf("the agent has pushed %s that did not change", subject)
		}
		started, timeout := time.Now(), time.After(deadline)
		change(number)
		var delay time.Duration
		for reached := range subscribers {
			select {
			case arrival := <-f.arrivals:
				delay = max(delay, arrival.Sub(started))
			case <-timeout:
				log.Fatalf("a change of %s reached only %d subscribers", subject, reached)
			}
		}
		delays = append(delays, delay)
	}
	slices.Sort(delays)
	fmt.Printf("a change of %s reaches %d subscribers: median %d ms, slowest %d ms\n",
		subject, subscribers, delays[changes/2].Milliseconds(), delays[changes-1].Milliseconds())
}

func register(c *connection, service string, host, weight int) {
	c.call("InstanceRequest", object{
		"type": "registerInstance", "namespace": "public", "groupName": group, "serviceName": service,
		"instance": object{
			"ip": fmt.Sprintf("127.2.0.%d", host), "port": 8080, "clusterName": "DEFAULT",
			"weight": weight, "healthy": true, "enabled": true, "ephemeral": true,
			"metadata": object{"preserved.register.source": "SPRING_CLOUD"},
		},
	})
}

func subscribe(c *connection, service string) {
	c.call("SubscribeServiceRequest", object{
		"subscribe": true, "namespace": "public", "groupName": group, "serviceName": service,
		"clusters": "",
	})
}

func residentMegabytes(pid int) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	check(err)
	kibibytes, err := strconv.Atoi(string(regexp.MustCompile(`VmRSS:\s+(\d+)`).FindSubmatch(status)[1]))
	check(err)
	return kibibytes * 1024 / 1_000_000
}
