"""What only a real Kafka shows: its cleaner, its groups, its quotas and its security."""

import asyncio
import base64
import json
import subprocess
import time
from pathlib import Path

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions
from confluent_kafka import TopicPartition as Offset
from confluent_kafka import admin as api

from benchmarks.peers.kafka import jars
from penstock.client.admin.access import Acl
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.login import Login
from penstock.mirror.source import SourceFaultKind
from penstock.node.requests.validation import validate_restored
from penstock.protocol.payload import times_of
from tests.certificates import Authority
from tests.kafka.clients import programs
from tests.mirror.kafka.real import described, eventually, opened, refusal
from tests.mirror.kafka.servers import identity_provider
from tests.mirror.reading import MIB, PATIENCE_S, after, answer, at, inspected, read_to, values_of
from tests.names import new_name

pytestmark = pytest.mark.nightly
MODULES = {"PLAIN": "plain.Plain", "SCRAM-SHA-256": "scram.Scram", "SCRAM-SHA-512": "scram.Scram"}
USER, PASSWORD = "a=b,c", "pä ss"


def allow(kafka, user, kind, name, *operations, prefixed=False, permission="ALLOW"):
    pattern = api.ResourcePatternType["PREFIXED" if prefixed else "LITERAL"]
    rights = [(api.AclOperation[one], api.AclPermissionType[permission]) for one in operations]
    acls = [api.AclBinding(api.ResourceType[kind], name, pattern, user, "*", *right) for right in rights]
    kafka.done(kafka.admin.create_acls(acls))


@pytest.fixture
def properties(secure_kafka, tmp_path):
    """Return the address of a listener, and a file for it."""

    def write(listener, text="", protocol=None):
        trust = f"ssl.truststore.location={secure_kafka.authority.path}"
        (tmp_path / "p").write_text(f"security.protocol={protocol or listener}\n{trust}\n{text}")
        return secure_kafka.addresses.get(listener, secure_kafka.client.bootstrap), tmp_path / "p"

    return write


def login(mechanism="PLAIN", user="alice", password="wonder land"):
    module = f"org.apache.kafka.common.security.{MODULES[mechanism]}LoginModule"
    return f'sasl.mechanism={mechanism}\nsasl.jaas.config={module} required username="{user}" password="{password}";\n'


async def reads_a_topic(kafka, principal, address, path):
    name = kafka.new_topic()
    kafka.write(name, [bytes(500_000)])
    allow(kafka, principal, "TOPIC", name, "READ", "DESCRIBE_CONFIGS")
    async with opened(address, path) as source:
        assert values_of((await answer(source, at(await described(source, name)))).batches) == [(0, bytes(500_000))]


@pytest.mark.parametrize("bits", [256, 512])
async def test_scram_over_tls(kafka, properties, bits):
    info = api.ScramCredentialInfo(api.ScramMechanism[f"SCRAM_SHA_{bits}"], 4_096)
    kafka.done(
        kafka.admin.alter_user_scram_credentials([api.UserScramCredentialUpsertion(USER, info, PASSWORD.encode())])
    )
    await reads_a_topic(kafka, f"User:{USER}", *properties("SASL_SSL", login(f"SCRAM-SHA-{bits}", USER, PASSWORD)))
    async with opened(kafka.bootstrap) as source:
        assert any(one.startswith(f"SCRAM passwords are not copied ({USER})") for one in await source.unmovable())


async def test_mutual_tls_with_the_stores_of_keytool(secure_kafka, kafka, properties, tmp_path):
    keytool = Path(jars.java()).with_name("keytool")
    own, trust, password = secure_kafka.authority.issue("mirror"), tmp_path / "trust.jks", ["-storepass", "changeit"]
    command = [keytool, "-importcert", "-noprompt", "-file", secure_kafka.authority.path, "-storetype", "JKS"]
    await asyncio.to_thread(subprocess.run, [*command, "-keystore", trust, *password], check=True, capture_output=True)
    advice = str(await refusal(*properties("SSL", f"ssl.truststore.location={trust}"))).split("`")[1].split()
    passwords = ["-srcstorepass", "changeit", "-deststorepass", "changeit"]
    await asyncio.to_thread(subprocess.run, [keytool, *advice[1:], *passwords], check=True, capture_output=True)
    text = f"ssl.truststore.location={tmp_path / 'trust.p12'}\nssl.truststore.password=changeit\n"
    text += f"ssl.certificate.location={own.certificate}\nssl.key.location={own.key}"
    await reads_a_topic(kafka, "User:CN=mirror,OU=Tests,O=Acme", *properties("SSL", text))


@pytest.mark.parametrize("lifetime_s", [600, -600])
async def test_oauth(kafka, properties, lifetime_s):
    claims = [{"alg": "none"}, {"sub": "carol", "exp": time.time() + lifetime_s}]
    token = "".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in claims)
    async with identity_provider(200, json.dumps({"access_token": token})) as (url, _):
        keys = {"token.endpoint.url": url, "client.id": "a", "client.secret": "b"}
        text = "sasl.mechanism=OAUTHBEARER\n" + "".join(f"sasl.oauthbearer.{key}={one}\n" for key, one in keys.items())
        if lifetime_s > 0:
            await reads_a_topic(kafka, "User:carol", *properties("SASL_SSL", text))
        else:
            assert "it refused the OAuth token" in str(await refusal(*properties("SASL_SSL", text)))


async def test_reads_go_on_beyond_the_end_of_a_sasl_session(kafka, properties, monkeypatch):
    name, connect, connections = kafka.new_topic(), Login.connect, []
    allow(kafka, "User:alice", "TOPIC", name, "READ", "DESCRIBE_CONFIGS")
    monkeypatch.setattr(Login, "connect", lambda self, address: connections.append(address) or connect(self, address))
    async with opened(*properties("SASL_PLAINTEXT", login())) as source:
        topic = await described(source, name)
        await inspected(source, at(topic))
        for _ in range(8):
            assert [one.fault for one in await source.fetch(1, [at(topic)], MIB, 300)] == [None]
    assert len(connections) >= 4


@pytest.mark.parametrize(
    ("listener", "protocol", "text", "words"),
    [
        ("SASL_SSL", None, login(password="s3cr3t"), "refused the user 'alice' or its password"),
        ("SASL_SSL", None, login("SCRAM-SHA-512", password="s3cr3t"), "refused the user 'alice' or its password"),
        ("SASL_PLAINTEXT", None, login("SCRAM-SHA-256"), "set sasl.mechanism to one of PLAIN"),
        ("SASL_PLAINTEXT", "PLAINTEXT", "", "it expects SASL: set security.protocol to SASL_PLAINTEXT"),
        ("SASL_SSL", "SSL", "", "it expects SASL: set security.protocol to SASL_SSL"),
        ("SASL_SSL", "SASL_PLAINTEXT", login(), "it expects TLS"),
        ("PLAINTEXT", "SSL", "", "it does not speak TLS"),
        ("PLAINTEXT", "SASL_PLAINTEXT", login(), "it does not use SASL"),
        ("SSL", None, "", "it may need a client certificate"),
        ("SSL", None, "ssl.enabled.protocols=TLSv1.2", "it may need a client certificate"),
        ("SSL", None, "ssl.truststore.location=", "its certificate is not trusted"),
    ],
    ids=lambda value: (value or "")[:24],
)
async def test_wrong_settings_are_named(properties, listener, protocol, text, words):
    error = await refusal(*properties(listener, text, protocol))
    assert (type(error), words in str(error), "s3cr3t" in str(error)) == (MirrorError, True, False), error


async def test_a_client_certificate_of_another_ca_is_refused(properties, tmp_path):
    own = Authority(tmp_path).issue("stranger")
    error = await refusal(*properties("SSL", f"ssl.certificate.location={own.certificate}\nssl.key.location={own.key}"))
    assert "a client certificate that it trusts" in str(error)


async def test_each_missing_permission_is_named(kafka, properties):
    name, group = kafka.new_topic(), new_name("group")
    kafka.write(name, [b"a"])
    kafka.commit(group, name, 1)
    allow(kafka, "User:alice", "TOPIC", name, "DESCRIBE")
    async with opened(*properties("SASL_SSL", login())) as source:
        assert "DESCRIBE_CONFIGS" in (await described(source, name)).problem
        with pytest.raises(MirrorError, match="DESCRIBE on the group"):
            await source.groups([group])
        with pytest.raises(MirrorError, match="DESCRIBE on the source cluster"):
            await source.acls()
        allow(kafka, "User:alice", "TOPIC", name, "DESCRIBE_CONFIGS")
        topic = await described(source, name)
        for reads in (await source.fetch(1, [at(topic)], MIB, 100), await source.inspect([at(topic)])):
            assert "lacks the permission READ" in reads[0].fault.message
        assert await source.sizes([at(topic).partition]) == {}
        (sentence,) = await source.unmovable()
        assert sentence.startswith("Groups that the mirror's user may not describe are not copied")
        allow(kafka, "User:alice", "GROUP", group, "DESCRIBE")
        assert [one.offsets for one in await eventually(lambda: source.groups(None))] == [{(name, 0): (1, "")}]


async def test_acls(kafka):
    allow(kafka, "User:bob", "TRANSACTIONAL_ID", "pay-", "WRITE", prefixed=True)
    allow(kafka, "User:bob", "BROKER", "kafka-cluster", "ALTER", permission="DENY")
    allow(kafka, "Group:ops", "TOPIC", "*", "READ", permission="DENY")
    allow(kafka, "Group:ops", "TOPIC", "*", "READ")
    async with opened(kafka.bootstrap) as source:
        acls, sentences = await eventually(source.acls, lambda found: found[1])
    assert [one for one in acls if one.principal == "User:bob"] == [
        Acl("User:bob", "alter", "cluster", "kafka-cluster", denies=True),
        Acl("User:bob", "write", "transactional_id", "pay-", prefixed=True),
    ]
    assert Acl("Group:ops", "read", "topic", "*", denies=True) in acls
    assert sentences == [
        "The ACL that allows Group:ops read on topic * is not copied: Penstock has no such type of principal."
    ]


async def test_what_the_cleaner_leaves(kafka):
    settings = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    name, began_ms = kafka.new_topic(settings=settings), int(time.time() * 1000) - 60_000
    producer = kafka.producer(transactional_id=new_name("writer"))
    steps = [
        (b"a", b"old", True),
        (b"b", b"old", True),
        (b"a", b"aborted", False),
        (b"b", None, True),
        (b"a", b"new", True),
    ]
    for number, (key, value, commits) in enumerate(steps):
        producer.begin_transaction()
        kafka.write(name, [value], producer, key=key, timestamp=began_ms + number)
        (producer.commit_transaction if commits else producer.abort_transaction)(PATIENCE_S)
    async with opened(kafka.bootstrap) as source:
        topic = await described(source, name)
        await eventually(lambda: inspected(source, at(topic)), lambda read: read.bounds.stable_end == 10)
        filler = kafka.producer()

        async def read():
            kafka.write(name, [b""], filler, key=b"filler")
            batches = [one for one in (await read_to(source, at(topic), 10))[0] if one.base_offset < 10]
            assert b"aborted" not in dict(values_of(batches)).values()
            return [one for one in batches if one.kafka_batch]

        tombstone, latest = await eventually(read, lambda found: len(found) == 2 and found[0].kafka_batch[6] & 0x40)
    assert values_of([tombstone, latest]) == [(6, b""), (8, b"new")]
    times = [list(times_of(validate_restored(one).payload)) for one in (tombstone, latest)]
    assert times == [[(0, began_ms + 3)], [(0, began_ms + 4)]]


async def test_a_batch_above_the_limit_stops_its_partition_alone(kafka):
    name = kafka.new_topic(2, {"max.message.bytes": str(40 * MIB)})
    kafka.write(name, [b"small", bytes(33 * MIB)], kafka.producer(message_max_bytes=40 * MIB))
    kafka.write(name, [b"other"], partition=1)
    async with opened(kafka.bootstrap) as source:
        topic = await described(source, name)
        first = await answer(source, at(topic))
        assert values_of(first.batches) == [(0, b"small")]
        for found in (await answer(source, after(first)), await inspected(source, after(first))):
            assert found.fault.kind is SourceFaultKind.UNREADABLE
        reads = await source.fetch(1, [after(first), at(topic, partition=1)], MIB, 1_000)
        assert [values_of(one.batches) for one in reads if one.batches] == [[(0, b"other")]]


async def test_a_thousand_groups(kafka):
    name = kafka.new_topic()
    groups = [f"{name}-{number:04}" for number in range(1_000)]
    kafka.commit(groups[0], name, 0)
    requests = [ConsumerGroupTopicPartitions(group, [Offset(name, 0, number)]) for number, group in enumerate(groups)]
    for futures in [kafka.admin.alter_consumer_group_offsets([one]) for one in requests]:
        kafka.done(futures)
    async with opened(kafka.bootstrap) as source:
        named = await source.groups(groups)
        assert [one.offsets[name, 0].offset for one in named] == list(range(1_000))
        assert [one for one in await source.groups(None) if one.group_id.startswith(f"{name}-")] == named


OTHER_CLIENTS = """
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
public class Clients {
    public static void main(String[] given) throws Exception {
        var entity = new ClientQuotaEntity(Map.of("client-id", "slow"));
        var rate = List.of(new ClientQuotaAlteration.Op("consumer_byte_rate", 100000.0));
        Admin.create(Map.of("bootstrap.servers", given[0]))
            .alterClientQuotas(List.of(new ClientQuotaAlteration(entity, rate))).all().get();
        var builder = new StreamsBuilder();
        builder.stream(given[1]).groupBy((key, value) -> value).count(org.apache.kafka.streams.kstream.Materialized.as(
            org.apache.kafka.streams.state.Stores.inMemoryKeyValueStore("counts")));
        var settings = new Properties();
        settings.putAll(Map.of("bootstrap.servers", given[0], "application.id", "streaming", "state.dir", given[2],
            "group.protocol", "streams", "num.stream.threads", "2", "application.server", "127.0.0.1:40000",
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class));
        new KafkaStreams(builder.build(), settings).start();
        var sharing = new KafkaShareConsumer<>(
            Map.<String, Object>of("bootstrap.servers", given[0], "group.id", "sharing"),
            new StringDeserializer(), new StringDeserializer());
        sharing.subscribe(List.of(given[1]));
        while (true) sharing.poll(java.time.Duration.ofSeconds(1));
    }
}
"""


async def test_streams_groups_share_groups_and_quotas(kafka, properties, tmp_path):
    libraries = jars.fetch(programs.CACHE, programs.HERE / "kafka-programs.xml")
    name = kafka.new_topic(2)
    kafka.write(name, [bytes(500_000)] * 6)
    (tmp_path / "Clients.java").write_text(OTHER_CLIENTS)
    command = [
        jars.java(),
        "-Xmx200m",
        "-cp",
        f"{libraries}/*",
        tmp_path / "Clients.java",
        kafka.bootstrap,
        name,
        tmp_path,
    ]
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        async with opened(kafka.bootstrap) as source:
            await eventually(lambda: source.groups(["streaming"]), lambda found: found and found[0].members == 2)
            sentences = await eventually(source.unmovable, lambda found: found[0].startswith("Share groups"))
            assert any(one.startswith("Quotas are not copied (client-id slow)") for one in sentences)
            everything = {one.group_id: one.members for one in await source.groups(None)}
            assert (everything["streaming"], "sharing" in everything, await source.groups(["sharing"])) == (
                2,
                False,
                [],
            )
    finally:
        process.kill()
        await process.wait()
    async with opened(*properties("PLAINTEXT", "client.id=slow")) as source:
        position, empty = at(await described(source, name)), 0
        while position.offset < 4:
            reads = await source.fetch(1, [position], MIB // 2, 300)
            assert (await source.inspect([position]))[0].bounds == (0, 6, 6)
            position, empty = (after(reads[0]), empty) if reads and reads[0].batches else (position, empty + 1)
        assert empty
