"""A client of the administration API, as somebody would write it who has only admin.proto.

Arguments: a member's address, its name, the directory of the CA, and the number of IKE SAs.
"""

import json
import pathlib
import sys
import time

import admin_pb2 as api
import admin_pb2_grpc
import grpc
from google.protobuf import descriptor_pb2, empty_pb2, field_mask_pb2, unknown_fields

ADDRESS, NAME, CA, COUNT = sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3]), int(sys.argv[4])
Code = grpc.StatusCode


def channel(who=None):
    own = [(CA / f"{who}.{ending}").read_bytes() for ending in ("key", "pem")] if who else []
    credentials = grpc.ssl_channel_credentials((CA / "ca.pem").read_bytes(), *own)
    options = {
        "grpc.ssl_target_name_override": NAME,
        "grpc.use_local_subchannel_pool": 1,
        "grpc.enable_http_proxy": 0,
    }
    return grpc.secure_channel(ADDRESS, credentials, options.items())


def stub(who=None):
    return admin_pb2_grpc.AdminStub(channel(who))


def fields(message):
    """Decodes a message of Google's without its schema, which Debian does not package."""
    found = {}
    for field in unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(message)):
        found.setdefault(field.field_number, []).append(field.data)
    return found


def refusal(code, call):
    """The google.rpc details of the error that a call must end in, by their type."""
    try:
        call()
    except grpc.RpcError as error:
        assert error.code() == code, error
        status = fields(dict(error.trailing_metadata())["grpc-status-details-bin"])
        details = map(fields, status[3])
        return {d[1][0].decode().rsplit(".", 1)[1]: fields(d[2][0]) for d in details}
    raise AssertionError(f"no {code}")


def violation(call):
    first = fields(refusal(Code.INVALID_ARGUMENT, call)["BadRequest"][1][0])
    return first[1][0].decode(), first[2][0].decode()


reader, administrator = stub("reader"), stub("administrator")


def sas(**request):
    return list(reader.ListSas(api.ListSasRequest(**request)))


def lists():
    everything = sas(count_everywhere=True)
    ids = [sa.id for sa in everything]
    assert len(set(ids)) == COUNT and ids == sorted(ids), len(ids)
    assert all(sa.children[0].HasField("stats") for sa in everything)
    mask = field_mask_pb2.FieldMask(paths=["remote_id", "children.spi_in"])
    paged = []
    for _ in range(COUNT // 200 + 1):
        page = sas(page_size=200, after=paged[-1].id if paged else None, read_mask=mask)
        assert len(page) == min(200, COUNT - len(paged))
        paged += page
    for whole, masked in zip(everything, paged, strict=True):
        child = api.ChildSa(spi_in=whole.children[0].spi_in)
        assert masked == api.IkeSa(id=whole.id, remote_id=whole.remote_id, children=[child])
    assert [sa.id for sa in sas(identity=everything[7].remote_id)] == [ids[7]]
    assert len(sas(gateway="g1", member=everything[0].member)) == COUNT and not sas(member=NAME)


def errors():
    mask = field_mask_pb2.FieldMask(paths=["keys"])
    assert violation(lambda: sas(read_mask=mask))[0] == "read_mask"
    assert violation(lambda: sas(address="10.0.0.0/33"))[0] == "address"
    endless = api.CreateTokenRequest(name="t", role=api.ROLE_READER, valid_for=2**64 - 1)
    assert violation(lambda: administrator.CreateToken(endless))[0] == "valid_for"
    document = api.ApplyConfigRequest(toml="[pools.p]\naddrs = 'none'\n")
    field, text = violation(lambda: administrator.ApplyConfig(document))
    assert field == "toml" and text.startswith("2:9: error: "), text
    capture = api.CaptureRequest(ike=1, keys=True)
    denied = refusal(Code.PERMISSION_DENIED, lambda: list(stub("operator").Capture(capture)))
    assert denied["ErrorInfo"][1] == [b"ROLE_TOO_LOW"]
    future = api.WatchEventsRequest(generation=99)
    refusal(Code.OUT_OF_RANGE, lambda: list(reader.WatchEvents(future)))
    named = [("x-request-id", "job-7")]
    refusal(Code.NOT_FOUND, lambda: administrator.Rekey(api.RekeyRequest(ike=1), metadata=named))
    _, call = reader.GetCaller.with_call(api.GetCallerRequest(), metadata=named)
    assert named[0] in call.initial_metadata()


def resources():
    def create(settings):
        request = api.CreateResourceRequest(kind="pools", name="p")
        request.settings.json = json.dumps(settings)
        return administrator.CreateResource(request)

    assert violation(lambda: create({"addrs": "none"}))[0] == "pools.p.addrs"
    version = create({"addrs": "10.98.0.0/24"}).version
    refusal(Code.ALREADY_EXISTS, lambda: create({}))
    update = api.UpdateResourceRequest(kind="pools", name="p", keys=["proxy_arp", "dns"])
    update.settings.json = '{"dns": ["10.10.2.53"]}'
    update.options.expected_version = version
    refusal(Code.PERMISSION_DENIED, lambda: reader.UpdateResource(update))
    assert [s.name for s in administrator.UpdateResource(update).changes[0].settings] == ["dns"]
    refusal(Code.ABORTED, lambda: administrator.UpdateResource(update))
    everything = reader.ListResources(api.ListResourcesRequest(view={"json": True}))
    (pool,) = (resource for resource in everything if resource.name == "p")
    assert json.loads(pool.settings.json) == {"addrs": "10.98.0.0/24", "dns": ["10.10.2.53"]}
    administrator.DeleteResource(api.DeleteResourceRequest(kind="pools", name="p"))
    wanted = api.GetResourceRequest(kind="pools", name="p")
    refusal(Code.NOT_FOUND, lambda: reader.GetResource(wanted))


def tokens():
    made = administrator.CreateToken(api.CreateTokenRequest(name="t", role=api.ROLE_OPERATOR))
    bearer = [("authorization", f"Bearer {made.token}")]
    assert stub().GetCaller(api.GetCallerRequest(), metadata=bearer).role == api.ROLE_OPERATOR
    refusal(Code.UNAUTHENTICATED, lambda: stub().GetCaller(api.GetCallerRequest()))


def reflection():
    def ask(who, version):
        path = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
        symbol = b"evergate.admin.v1.Admin"
        file_containing_symbol = bytes([4 << 3 | 2, len(symbol)]) + symbol
        return next(channel(who).stream_stream(path)(iter([file_containing_symbol])))

    for version in ("v1", "v1alpha"):
        file = fields(fields(ask("reader", version))[4][0])[1][0]
        assert descriptor_pb2.FileDescriptorProto.FromString(file).service[0].name == "Admin"
    refusal(Code.UNAUTHENTICATED, lambda: ask(None, "v1"))


def streams_that_nobody_reads():
    streams = []
    for _ in range(4):
        connection = stub("reader")
        for _ in range(16):
            streams.append(connection.WatchEvents(api.WatchEventsRequest(follow=True)))
            streams[-1].initial_metadata()
    ask = api.GetCallerRequest()
    assert "RetryInfo" in refusal(Code.RESOURCE_EXHAUSTED, lambda: reader.GetCaller(ask))
    administrator.GetCaller(ask)
    for stream in streams:
        stream.cancel()
    for _ in range(600):
        if reader.GetCaller.future(ask).code() == Code.OK:
            return
        time.sleep(0.1)
    raise AssertionError("the places of cancelled streams stay taken")


for check in (lists, errors, resources, tokens, reflection, streams_that_nobody_reads):
    check()
