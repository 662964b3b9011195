// Copies lines to or from a topic with franz-go. Its producer is idempotent by default.
//
//	franz-client produce|consume BROKERS TOPIC
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	command, brokers, topic := os.Args[1], strings.Split(os.Args[2], ","), os.Args[3]
	switch command {
	case "produce":
		produce(connect(brokers, kgo.DefaultProduceTopic(topic), kgo.StopProducerOnDataLossDetected()))
	case "consume":
		consume(connect(brokers, kgo.ConsumeTopics(topic), kgo.ConsumerGroup("followers")))
	}
}

func connect(brokers []string, options ...kgo.Opt) *kgo.Client {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(brokers...), kgo.WithLogger(logger))...)
	check(err)
	return client
}

func produce(client *kgo.Client) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		client.Produce(context.Background(), kgo.StringRecord(lines.Text()), func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(context.Background()))
}

func consume(client *kgo.Client) {
	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
