# shellcheck shell=bash
# kafka-acls manages Quipu's permissions, and the ACLs hold for the clients of both protocols.
needs=(kafka)
tls=true
auto_create=false

acls() { tool AclCommand "$@" 2>&1 || fail "kafka-acls $* has failed"; }

permissions_of() { "$quipu" access list "$1" | awk 'NR > 1 { print $2, $3, $4 }' | paste -s -d ,; }

as_ann() { kcat_settings=$run/ann.conf "$@"; }

quipu_as_ann() { "$quipu" "$@" --user ann --secret-file "$run/ann.secret"; }

is_denied_to_ann() { ! as_ann read_topic "$1" && ! quipu_as_ann read "$1"; }

main() {
  [ "$broker_kind" = quipu ] || return 0
  local topic
  for topic in shop-orders shop-salaries; do create_topic "$topic"; done
  echo secret | kc -P -t shop-salaries

  acls --add --allow-principal User:ann --producer --topic shop-orders --transactional-id pay --idempotent >/dev/null
  acls --add --allow-principal User:ann --consumer --topic shop- --group shop- --resource-pattern-type prefixed >/dev/null
  same "the permissions of a principal without credentials" "$(permissions_of ann | tr , '\n' | wc -l)" 9
  "$quipu" user create ann --secret-out "$run/ann.secret" 2>>"$run/users.log"
  sed "s/^sasl.username=.*/sasl.username=ann/; s/^sasl.password=.*/sasl.password=$(<"$run/ann.secret")/" "$run/kcat.conf" >"$run/ann.conf"
  echo one | as_ann kc -P -t shop-orders -X enable.idempotence=true
  echo two | quipu_as_ann append shop-orders >/dev/null
  same "ann's records" "$(as_ann read_in_group shop-billing shop-orders | paste -s -d ,)" one,two
  same "a topic with her prefix" "$(quipu_as_ann read shop-salaries)" secret

  acls --add --deny-principal 'User:*' --operation Read --topic shop-salaries >/dev/null
  same "the permissions of all users" "$(permissions_of '*')" 'deny read topic:shop-salaries'
  await "the denial in both protocols" is_denied_to_ann shop-salaries
  same "ACLs that match the topic" \
    "$(acls --list --topic shop-salaries --resource-pattern-type match | grep -oP 'principal=User:\K.*(?=\))' | sort | paste -s -d ';')" \
    "$(printf '%s, host=*, operation=%s, permissionType=%s\n' '*' READ DENY ann DESCRIBE ALLOW ann READ ALLOW "$user" ALL ALLOW | paste -s -d ';')"

  if tool AclCommand --add --deny-principal User:ann --deny-host 10.0.0.9 --topic shop-orders >"$run/host.log" 2>&1; then
    fail "an ACL for one host was accepted"
  fi
  grep -q 'the host 10.0.0.9 cannot be enforced' "$run/host.log" || fail "the refusal has no reason: $(<"$run/host.log")"

  "$quipu" export >"$run/cluster.toml"
  acls --remove --force --topic shop-salaries >/dev/null
  same "the topic without its denial" "$(as_ann read_topic shop-salaries)" secret
  same "quipu apply" "$("$quipu" apply "$run/cluster.toml" | head -n 1)" '+ permission of *: deny read topic:shop-salaries'

  "$quipu" access grant ann append --topic shop-salaries >/dev/null
  acls --remove --force --allow-principal User:ann --operation Write --topic shop-salaries >/dev/null
  acls --remove --force --allow-principal User:ann --producer --topic shop-orders --transactional-id pay --idempotent >/dev/null
  same "the remaining permissions" "$(permissions_of ann)" 'allow read topic:shop-*,allow read group:shop-*,allow describe topic:shop-*'
}
