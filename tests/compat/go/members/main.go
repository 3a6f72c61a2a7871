// The Java program Members, with one push consumer of the Go client. It takes all queues, from their first message.
//
//	members NAMESRV
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func start(group string) rocketmq.PushConsumer {
	servers := primitive.NewPassthroughResolver([]string{os.Args[1]})
	member, err := rocketmq.NewPushConsumer(consumer.WithNsResolver(servers), consumer.WithGroupName(group),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	must(err)
	show := func(_ context.Context, batch ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, message := range batch {
			fmt.Println("got", group, string(message.Body))
		}
		return consumer.ConsumeSuccess, nil
	}
	must(member.Subscribe(group, consumer.MessageSelector{}, show))
	must(member.Start())
	return member
}

func main() {
	rlog.SetLogLevel("fatal")
	var member rocketmq.PushConsumer
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		switch words[0] {
		case "start":
			member = start(words[1])
		case "pause":
			member.Suspend()
		case "resume":
			member.Resume()
		default:
			must(member.Shutdown())
		}
		fmt.Println("done", words[1], words[0])
	}
}
