# shellcheck shell=bash
# Log files -> rsyslog -> topic -> rsyslog -> Elasticsearch. scripts/demo-logs runs the variant :kill.
# rsyslog's configurations are the book's, in docs/examples/log-aggregation. LOGS names a directory with real files *.log.
needs=(logs)

search=127.0.0.1:$((PORT + 32))
phrase=${PHRASE:-failed password}

start_elasticsearch() {
  local home=$run/elasticsearch java
  java=$(realpath "$(command -v java)")
  cp -r "$cache/elasticsearch" "$home"
  mkdir -p "$home"/{logs,plugins,tmp}
  drop_privileges "$home"
  start elasticsearch env -C "$home" ES_JAVA_HOME="${java%/bin/java}" ES_TMPDIR="$home/tmp" \
    ES_JAVA_OPTS='-Xms512m -Xmx512m -XX:TieredStopAtLevel=1' "${unprivileged[@]}" bin/elasticsearch \
    -Ediscovery.type=single-node -Enetwork.host=127.0.0.1 -Ehttp.port="${search#*:}" -Etransport.port=$((PORT + 33)) \
    -Expack.security.enabled=false -Ecluster.routing.allocation.disk.threshold_enabled=false
}

# start_rsyslog NAME: runs the book's NAME.conf with the addresses and the directory of this test.
start_rsyslog() {
  mkdir "$run/$1"
  sed -e "s|127.0.0.1:9200|$search|" -e "s|/tmp/pipeline|$run|" \
    -e "s|broker=\[[^]]*\]|broker=[\"${brokers//,/\", \"}\"]|" \
    "$here/../../docs/examples/log-aggregation/$1.conf" >"$run/$1.conf"
  start "$1" rsyslogd -n -iNONE -f "$run/$1.conf"
}

logs() { python3 "$here/programs/logs.py" "$@"; }

hits() { http -G "$search/logs/_count" --data-urlencode "q=$1" | grep -oP '"count":\K\d+'; }

has_documents() { [ "$(hits '*')" -ge "$1" ]; }

# report PLACE FILE: compares the lines in a file with those that were written.
report() {
  count_differences "$run/sent" "$2"
  printf '         %-14s %7d lines, %d missing, %d doubled\n' "$1" "$(wc -l <"$2")" "$missing" "$doubled"
  differences=$((differences + missing + doubled + foreign))
}

main() {
  local differences=0 found expected
  say "starting Elasticsearch, which can take a minute"
  start_elasticsearch
  create_topic logs 3
  await "Elasticsearch" http "$search/_cluster/health?wait_for_status=yellow"

  mkdir "$run/files"
  start_rsyslog ship
  start_rsyslog index
  start producer logs write "$run/files" "$run/feed-ends" ${LOGS:+"$LOGS"}
  say "the log files grow: one rsyslog ships them to the topic \"logs\", and another one indexes it"
  await "the first documents" has_documents 1
  say "the first $(hits '*') lines can be searched"
  if $kill; then kill_leader logs; fi
  end_feed
  cat "$run"/files/*.log >"$run/sent"
  say "all $(sent) lines are written"
  # After a timeout, the report shows where lines are missing.
  (await "all documents" has_documents "$(sent)") || true

  read_topic logs | logs messages >"$run/in-topic"
  logs indexed "$search" >"$run/in-index"
  found=$(hits "message:\"$phrase\"")
  expected=$(grep -aciwF "$phrase" "$run/sent" || true)
  printf '\n         %-14s %7d lines\n' "log files" "$(sent)"
  report "topic" "$run/in-topic"
  report "Elasticsearch" "$run/in-index"
  echo
  printf '         %-14s %7d lines with "%s"\n' "grep finds" "$expected" "$phrase" "a search finds" "$found" "$phrase"
  [ "$differences" -eq 0 ] || fail "lines are missing, doubled or changed"
  [ "$found" -eq "$expected" ] || fail "the search and grep disagree"
}
