// A TCP relay that delays bytes without limiting their rate.

package main

import (
	"net"
	"sync"
	"time"

	"raftmq/speed/alarm"
)

type chunk struct {
	bytes  [128 << 10]byte
	length int
	due    time.Time
}

var chunks = sync.Pool{New: func() any { return new(chunk) }}

func relay(listener net.Listener, target string, delay time.Duration) {
	for {
		near := must(listener.Accept())
		far, err := net.DialTimeout("tcp", target, time.Second)
		if err != nil {
			near.Close()
			continue
		}
		go forward(near, far, delay)
		go forward(far, near, delay)
	}
}

func forward(from, to net.Conn, delay time.Duration) {
	underWay := make(chan *chunk, 256)
	go func() {
		defer close(underWay)
		for {
			next := chunks.Get().(*chunk)
			length, err := from.Read(next.bytes[:])
			if err != nil {
				return
			}
			next.length, next.due = length, time.Now().Add(delay)
			underWay <- next
		}
	}()
	timer := must(alarm.New())
	defer timer.Close()
	defer to.Close()
	for next := range underWay {
		timer.SleepUntil(next.due)
		if _, err := to.Write(next.bytes[:next.length]); err != nil {
			from.Close()
		}
		chunks.Put(next)
	}
}
