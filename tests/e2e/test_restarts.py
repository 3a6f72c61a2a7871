"""What a rolling restart or an upgrade relies on: saved settings, and commands that cope with a new name server."""

import pytest

import cluster as e2e
import configured
import delivery
import remoting

pytestmark = pytest.mark.e2e


def test_a_key_that_is_set_to_its_default_is_saved():
    with configured.running_brokers({}, count=1) as brokers:
        e2e.await_that("the route", delivery.SOON, lambda: remoting.master(brokers.name_server(), "E2eBroker"))
        level = delivery.command(brokers, "cluster", "config", "E2eBroker", "raftFeatureLevelMax").stdout.split()[-1]
        hold = f"raftFeatureLevelMax={level}"
        assert hold not in (brokers.folder / "n1.conf").read_text()
        assert delivery.command(brokers, "cluster", "config", "E2eBroker", "--set", hold).returncode == 0
        assert hold in (brokers.folder / "n1.conf").read_text().splitlines()


def test_commands_pass_over_a_name_server_that_knows_nothing_yet():
    with configured.running_brokers({}, count=1) as brokers, delivery.Client(brokers) as client:
        client.topic("T")
        client.await_route("T")
        with configured.running_brokers({"namesrvAddr": f"127.0.0.1:{configured.free_ports(1)[0]}"}, count=1) as other:
            both = ("-n", f"{other.name_server()};{brokers.name_server()}")
            e2e.await_that("the name server", delivery.SOON, lambda: knows_no_broker(other))
            assert delivery.command(brokers, "produce", "T", "--body", "one", *both).returncode == 0
            assert delivery.command(brokers, "consume", "T", *both).stdout == "one\n"
            missing = delivery.command(brokers, "topic", "show", "Missing", *both)
            assert missing.returncode == 1 and "Missing" in missing.stderr


def knows_no_broker(brokers):
    return "know no broker" in delivery.command(brokers, "topic", "list", "-n", brokers.name_server()).stderr
