// Command natsload loads a JetStream cluster through nats.go. Its arguments are the addresses of the servers, which
// are named n0, n1 and so on. ../../peer.py describes the commands that it reads.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"raftmq/speed/alarm"
)

const timeout = 20 * time.Second

var origin = time.Now()

type command struct {
	Do, Topic                                        string
	Clients, InFlight, Size, Rate, Seconds, Messages int
	Acks                                             bool
}

// A load is a stream with its clients.
type load struct {
	command
	clients  []jetstream.JetStream
	consumer jetstream.ConsumeContext
	// End-to-end latencies, at a fixed rate.
	received chan time.Duration
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect(address string) jetstream.JetStream {
	connection := must(nats.Connect(address, nats.RetryOnFailedConnect(true), nats.ReconnectWait(50*time.Millisecond),
		nats.ReconnectJitter(0, 0), nats.MaxReconnects(400)))
	return must(jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(1<<16)))
}

// createStream returns the address of the stream's leader. A new cluster does not answer until it has elected its own.
func createStream(admin jetstream.JetStream, name string) string {
	for end := time.Now().Add(timeout); ; time.Sleep(50 * time.Millisecond) {
		attempt, cancel := context.WithTimeout(context.Background(), time.Second)
		config := jetstream.StreamConfig{Name: name, Replicas: 3, Storage: jetstream.FileStorage}
		stream, err := admin.CreateStream(attempt, config)
		cancel()
		if err == nil && stream.CachedInfo().Cluster.Leader != "" {
			return os.Args[1+must(strconv.Atoi(stream.CachedInfo().Cluster.Leader[1:]))]
		}
		if time.Now().After(end) {
			log.Fatal("no stream with a leader: ", err)
		}
	}
}

// consumerOf creates the consumer of a load. One that acknowledges is replicated like its stream.
func consumerOf(reader jetstream.JetStream, c command) jetstream.Consumer {
	if !c.Acks {
		return must(reader.OrderedConsumer(context.Background(), c.Topic, jetstream.OrderedConsumerConfig{}))
	}
	config := jetstream.ConsumerConfig{Durable: "speed", AckPolicy: jetstream.AckExplicitPolicy}
	return must(reader.CreateConsumer(context.Background(), c.Topic, config))
}

func open(admin jetstream.JetStream, c command) *load {
	l, leader := &load{command: c}, createStream(admin, c.Topic)
	for range c.Clients {
		l.clients = append(l.clients, connect(leader))
	}
	if c.Rate > 0 {
		reader := connect(leader)
		l.clients = append(l.clients, reader)
		l.received = make(chan time.Duration, 1<<20)
		l.consumer = must(consumerOf(reader, c).Consume(func(message jetstream.Msg) {
			l.received <- time.Since(origin) - dueOf(message.Data())
			if c.Acks {
				check(message.Ack())
			}
		}))
	}
	return l
}

func (l *load) close(admin jetstream.JetStream) {
	if l.consumer != nil {
		l.consumer.Stop()
	}
	for _, client := range l.clients {
		client.Conn().Close()
	}
	deadline, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	check(admin.DeleteStream(deadline, l.Topic))
}

func dueOf(body []byte) time.Duration { return time.Duration(binary.BigEndian.Uint64(body)) }

// send runs one client, and returns the latencies of its acknowledgements. A refused message ends the program.
func (l *load) send(index int, begin time.Duration, c command) (latencies []time.Duration) {
	var window []jetstream.PubAckFuture
	awaitOldest := func() (body []byte) {
		select {
		case <-window[0].Ok():
		case err := <-window[0].Err():
			log.Fatal(err)
		}
		body, window = window[0].Msg().Data, window[1:]
		latencies = append(latencies, time.Since(origin)-dueOf(body))
		return body
	}
	pace := must(alarm.New())
	defer pace.Close()
	for number := index; number < c.Messages; number += l.Clients {
		var body []byte
		if len(window) == l.InFlight {
			body = awaitOldest()
		} else {
			body = make([]byte, l.Size)
		}
		due := time.Since(origin)
		if l.Rate > 0 {
			due = begin + time.Duration(number)*time.Second/time.Duration(l.Rate)
			pace.SleepUntil(origin.Add(due))
		}
		if due-begin >= time.Duration(c.Seconds)*time.Second {
			break
		}
		binary.BigEndian.PutUint64(body, uint64(due))
		window = append(window, must(l.clients[index].PublishAsync(l.Topic, body)))
	}
	for len(window) > 0 {
		awaitOldest()
	}
	return latencies
}

func (l *load) run(c command) map[string]any {
	begin, parts := time.Since(origin), make([][]time.Duration, l.Clients)
	var senders sync.WaitGroup
	for index := range parts {
		senders.Go(func() { parts[index] = l.send(index, begin, c) })
	}
	senders.Wait()
	seconds, latencies := (time.Since(origin) - begin).Seconds(), slices.Concat(parts...)
	if l.Rate > 0 {
		for index := range latencies {
			latencies[index] = <-l.received
		}
	}
	slices.Sort(latencies)
	at := func(share float64) float64 { return 1e3 * latencies[int(share*float64(len(latencies)-1))].Seconds() }
	percentiles := map[string]float64{"p50": at(0.5), "p99": at(0.99), "p99.9": at(0.999), "max": at(1)}
	return map[string]any{"messages": len(latencies), "seconds": seconds, "latencyMs": percentiles}
}

func main() {
	admin, input := connect(os.Args[1]), json.NewDecoder(os.Stdin)
	var current *load
	for input.More() {
		var c command
		check(input.Decode(&c))
		answer := map[string]any{}
		switch c.Do {
		case "open":
			current = open(admin, c)
			answer["version"] = admin.Conn().ConnectedServerVersion()
		case "run":
			answer = current.run(c)
		case "close":
			current.close(admin)
		default:
			log.Fatal("unknown command ", c.Do)
		}
		fmt.Printf("%s\n", must(json.Marshal(answer)))
	}
}
