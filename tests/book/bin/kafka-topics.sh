#!/usr/bin/env bash
# Stands in for the scripts of Apache Kafka, whose jars lack them. The name of this file, or of a link to it, selects the tool.
case ${0##*/} in
  kafka-acls.sh) class=AclCommand ;;
  kafka-configs.sh) class=ConfigCommand ;;
  kafka-console-consumer.sh) class=consumer.ConsoleConsumer ;;
  kafka-console-producer.sh) class=ConsoleProducer ;;
  kafka-console-share-consumer.sh) class=consumer.ConsoleShareConsumer ;;
  kafka-consumer-groups.sh) class=consumer.group.ConsumerGroupCommand ;;
  kafka-leader-election.sh) class=LeaderElectionCommand ;;
  kafka-reassign-partitions.sh) class=reassign.ReassignPartitionsCommand ;;
  kafka-share-groups.sh) class=consumer.group.ShareGroupCommand ;;
  kafka-topics.sh) class=TopicCommand ;;
  kafka-transactions.sh) class=TransactionsCommand ;;
esac
exec java -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp "$KAFKA_JARS/*" \
  "org.apache.kafka.tools.$class" "$@"
