// Copies lines to or from a topic with Sarama, at its default protocol version.
//
//	sarama-client create|produce|consume|committed BROKERS TOPIC
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

const group = "followers"

func main() {
	command, brokers, topic := os.Args[1], strings.Split(os.Args[2], ","), os.Args[3]
	config := sarama.NewConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Compression = sarama.CompressionGZIP
	config.Producer.Return.Successes = true
	// The default of three retries ends before an election does.
	config.Producer.Retry.Max = 600
	config.Metadata.Retry.Max = 240
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	client := must(sarama.NewClient(brokers, config))
	admin := must(sarama.NewClusterAdminFromClient(client))

	switch command {
	case "create":
		check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: -1}, false))
	case "produce":
		produce(client, topic)
	case "consume":
		consume(client, topic)
	case "committed":
		offsets := must(admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: {0}}))
		fmt.Println(offsets.GetBlock(topic, 0).Offset)
	}
}

func produce(client sarama.Client, topic string) {
	sarama.Logger = log.Default()
	producer := must(sarama.NewSyncProducerFromClient(client))
	var batch []*sarama.ProducerMessage
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		batch = append(batch, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(lines.Text())})
		if len(batch) == 50 {
			check(producer.SendMessages(batch))
			batch = nil
		}
	}
	check(producer.SendMessages(batch))
}

func consume(client sarama.Client, topic string) {
	sarama.Logger = log.Default()
	consumer := must(sarama.NewConsumerGroupFromClient(group, client))
	// Consume returns at each rebalance.
	for {
		if err := consumer.Consume(context.Background(), []string{topic}, printer{}); err != nil {
			log.Print(err)
			time.Sleep(200 * time.Millisecond)
		}
	}
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Println(string(message.Value))
		session.MarkMessage(message, "")
	}
	return nil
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
