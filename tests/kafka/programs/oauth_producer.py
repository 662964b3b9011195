"""Produces with librdkafka's own OIDC login: oauth_producer.py BROKERS CA PROVIDER PROVIDER_CA CLIENT SCOPE COUNT.

Sends two records a second to the topic `tokens`. Prints the number of acknowledged ones, or the error of the login.
"""

import os
import sys
import time

from confluent_kafka import KafkaError, Producer

brokers, authorities, provider, provider_authorities, client, scope, count = sys.argv[1:]
acknowledged = []


def on_error(error):
    if error.code() == KafkaError._AUTHENTICATION:
        print(error.str(), flush=True)
        # An exception would not end the flush that runs this callback.
        os._exit(1)


producer = Producer({
    "bootstrap.servers": brokers,
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": authorities,
    "https.ca.location": provider_authorities,
    "sasl.mechanism": "OAUTHBEARER",
    "sasl.oauthbearer.method": "oidc",
    "sasl.oauthbearer.token.endpoint.url": f"{provider}/token",
    "sasl.oauthbearer.client.id": client,
    "sasl.oauthbearer.client.secret": "any",
    "sasl.oauthbearer.scope": scope,
    "enable.idempotence": True,
    "error_cb": on_error,
})
for number in range(int(count)):
    producer.produce("tokens", str(number), on_delivery=lambda error, _: acknowledged.append(error is None))
    producer.flush()
    time.sleep(0.5)
print(sum(acknowledged))
