// Appends one order for each argument of the form CUSTOMER:ITEM.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers("127.0.0.1:9092", "127.0.0.1:9093", "127.0.0.1:9094"),
		kgo.DefaultProduceTopic("orders"),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	for _, order := range os.Args[1:] {
		customer, item, found := strings.Cut(order, ":")
		if !found {
			log.Fatalf("invalid order %q: expected CUSTOMER:ITEM", order)
		}
		// Records with the same key go to the same partition, and so stay in order.
		record := kgo.KeyStringRecord(customer, item)

		// ProduceSync returns once the record is durable, and sets its partition and offset.
		results := client.ProduceSync(context.Background(), record)
		if err := results.FirstErr(); err != nil {
			log.Fatal(err)
		}
		fmt.Printf("stored %s in partition %d at offset %d\n", order, record.Partition, record.Offset)
	}
}
