// Prints orders as a member of the consumer group "billing", until Ctrl-C.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers("127.0.0.1:9092", "127.0.0.1:9093", "127.0.0.1:9094"),
		kgo.ConsumeTopics("orders"),
		kgo.ConsumerGroup("billing"),
		// The client commits only the records that MarkCommitRecords has marked as done.
		kgo.AutoCommitMarks(),
	)
	if err != nil {
		log.Fatal(err)
	}
	// Commits the marked records, and hands the partitions to the other members.
	defer client.Close()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	for {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return
		}
		for _, failure := range fetches.Errors() {
			log.Print(failure.Err)
		}
		for _, record := range fetches.Records() {
			fmt.Printf("billing %s for %s\n", record.Key, record.Value)
			// This comes after the work, so that a crash repeats orders and skips none.
			client.MarkCommitRecords(record)
		}
	}
}
