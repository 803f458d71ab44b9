"""TLS, client certificates and tokens."""

import asyncio
import shutil

import pytest

from cluster import PATIENT, Cluster, mks, open_stream
from mks_client import AsyncClient, Client, Live, Tls, errors


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("secure") / "cluster", 1, secure=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def token(secure):
    secure.mks("role", "grant", "reader", "read:default")
    secure.mks("user", "add", "report", "--role", "reader")
    return secure.mks("token", "create", "report")


def test_a_certificate_and_a_token_have_the_rights_of_their_users(secure, token):
    with Client(secure.addresses, tls=Tls.from_directory(secure.directory / "admin"), **PATIENT) as admin:
        admin.put("k", "v")
    with Client(secure.addresses, tls=Tls(secure.directory / "ca.crt"), token=token + "\n", **PATIENT) as reader:
        assert [record.text for record in reader.get_many(["k", "absent"])] == ["v", None]
        with reader.watch("k") as watch:
            assert Live() in watch
        with pytest.raises(errors.Forbidden):
            reader.delete("k")


def test_an_open_stream_follows_the_rights_and_the_end_of_its_token(secure, token):
    async def main(own):
        async with AsyncClient(secure.addresses, tls=Tls(secure.directory / "ca.crt"), token=own, **PATIENT) as client:
            await open_stream(client)
            with pytest.raises(errors.Forbidden):
                await client.put("k", "v")
            await asyncio.to_thread(secure.mks, "user", "remove", "leaver")
            with pytest.raises(errors.Unauthenticated) as failed:
                await client.put("k", "v")
            assert not failed.value.may_have_happened

    secure.mks("user", "add", "leaver", "--role", "reader")
    asyncio.run(main(secure.mks("token", "create", "leaver")))


def test_the_data_type_is_checked_for_a_user_who_may_only_write(secure):
    secure.mks("keyspace", "create", "hits", "--datatype", "g-counter")
    secure.mks("role", "grant", "counting", "write:hits")
    secure.mks("user", "add", "web", "--role", "counting")
    settings = {"tls": Tls(secure.directory / "ca.crt"), "token": secure.mks("token", "create", "web")}
    with Client(secure.addresses, keyspace="hits", **settings, **PATIENT) as client:
        with pytest.raises(errors.Invalid, match="is a counter"):
            client.set("k").add("5")


def test_the_environment_configures_a_client_without_addresses(secure, token, monkeypatch):
    async def read():
        async with AsyncClient(**PATIENT) as client:
            return await client.get("absent")

    monkeypatch.delenv("MKS_CERTS", raising=False)
    for name, value in {"ADDR": secure.addresses, "CA": str(secure.directory / "ca.crt"), "TOKEN": token}.items():
        monkeypatch.setenv(f"MKS_{name}", value)
    assert not asyncio.run(read())


def test_missing_and_wrong_credentials_are_told_apart(secure, tmp_path):
    mks("cert", "init", tmp_path / "other", "--node", f"1={secure.nodes[0].host}")
    tls = Tls(secure.directory / "ca.crt")
    for kind, settings in [
        (errors.TlsRequired, {}),
        (errors.Unauthenticated, {"tls": tls}),
        (errors.Unauthenticated, {"tls": tls, "token": "wrong"}),
        (errors.Unreachable, {"tls": Tls(tmp_path / "other/ca.crt")}),
    ]:
        with Client(secure.addresses, **settings, **PATIENT) as client, pytest.raises(kind) as failed:
            client.put("k", "v")
        assert not failed.value.may_have_happened


def test_a_new_connection_reads_the_files_again(secure, tmp_path):
    mks("cert", "init", tmp_path / "other", "--node", f"1={secure.nodes[0].host}")
    files = shutil.copytree(tmp_path / "other/admin", tmp_path / "files")
    with Client(secure.addresses, tls=Tls.from_directory(files), **PATIENT) as client:
        with pytest.raises(errors.Unreachable):
            client.get("absent")
        shutil.copytree(secure.directory / "admin", files, dirs_exist_ok=True)
        assert not client.get("absent")


def test_files_that_are_removed_after_the_constructor_still_count(secure, tmp_path):
    files = shutil.copytree(secure.directory / "admin", tmp_path / "files")
    with Client(secure.addresses, tls=Tls.from_directory(files), **PATIENT) as client:
        shutil.rmtree(files)
        assert not client.get("absent")
