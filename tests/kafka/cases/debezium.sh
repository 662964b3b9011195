# shellcheck shell=bash
# Debezium: a snapshot of a PostgreSQL table, inserts, an update, a deletion and its tombstone.
needs=(apps debezium)
. "$here/lib/connect.sh"

topic=shop.public.orders
postgres_port=$((PORT + 31))

sql() { "$postgres/psql" -qX -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$postgres_port" -U postgres "$@"; }

start_postgres() {
  postgres=${QUIPU_POSTGRES_BIN:-$(pg_config --bindir 2>/dev/null || true)}
  [ -x "$postgres/initdb" ] || postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
  mkdir "$run/postgres"
  drop_privileges "$run/postgres"
  env -C "$run" "${unprivileged[@]}" "$postgres/initdb" -N -A trust -U postgres -D postgres >"$run/postgres.log"
  start postgres env -C "$run" "${unprivileged[@]}" "$postgres/postgres" -D postgres \
    -h 127.0.0.1 -p "$postgres_port" -k '' -c wal_level=logical -c fsync=off
  await "PostgreSQL" sql -c 'select'
}

insert() { feed | sed -u 's/.*/insert into orders values (&);/' | sql; }

inserted() { read_topic "$topic" | grep '"op":"c"' | grep -oP '"after":\{"id":\K\d+'; }

operations() { read_topic "$topic" -Z "$@" | grep -oP '"op":"\K.|^NULL'; }

main() {
  start_postgres
  sql -c 'create table orders (id int primary key, note text); insert into orders select generate_series(-100, -1)'
  mkdir "$run/plugins"
  ln -s "$cache/debezium" "$run/plugins/"
  start_worker "plugin.path=$run/plugins" \
    {key,value}.converter=org.apache.kafka.connect.json.JsonConverter {key,value}.converter.schemas.enable=false
  add_source connector.class=io.debezium.connector.postgresql.PostgresConnector plugin.name=pgoutput topic.prefix=shop \
    database.{hostname=127.0.0.1,port="$postgres_port",user=postgres,dbname=postgres}
  await "the topic" topic_exists "$topic"
  await "the snapshot" has_records "$topic" 100
  same "rows in the snapshot" "$(operations | grep -c r)" 100

  start producer insert
  let_flow "$topic"
  exactly_once "the topic" inserted

  sql -c "update orders set note = 'paid' where id = 1; delete from orders where id = 2"
  await "the last changes" has_records "$topic" $((100 + $(sent) + 3))
  same "update, deletion, tombstone" "$(operations -o -3 | xargs)" "u d NULL"
}
