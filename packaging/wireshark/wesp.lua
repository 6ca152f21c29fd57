-- Wrapped ESP (RFC 5840) for Wireshark, which has no dissector for it.
--
--   tshark -X lua_script:wesp.lua -r capture.pcap
--
-- Or copy this file to ~/.local/lib/wireshark/plugins/. It reads what a device on the path can: no
-- key is needed for a payload that is not encrypted, and nothing is verified. An encrypted packet
-- goes on to Wireshark's dissector of ESP, which decrypts it if it has the key.

local IP_PROTOCOL, NAT_PORT, PROTOCOL_IDENTIFIER = 141, 4500, 2
local HEADER_LEN, PADDING_LEN, ESP_HEADER_LEN = 4, 4, 8

local wesp = Proto("wesp", "Wrapped Encapsulating Security Payload")
local in_udp = Proto("udpwesp", "UDP Encapsulation of WESP")

local field = {
    next_header = ProtoField.uint8("wesp.next_header", "Next Header"),
    hdr_len = ProtoField.uint8("wesp.hdr_len", "HdrLen"),
    trailer_len = ProtoField.uint8("wesp.trailer_len", "TrailerLen"),
    version = ProtoField.uint8("wesp.version", "Version", base.DEC, nil, 0xc0),
    encrypted = ProtoField.uint8("wesp.encrypted", "Encrypted Payload", base.DEC, nil, 0x20),
    padded = ProtoField.uint8("wesp.padded", "Padding Header", base.DEC, nil, 0x10),
    spi = ProtoField.uint32("wesp.spi", "SPI", base.HEX),
    sequence = ProtoField.uint32("wesp.sequence", "Sequence Number"),
    iv = ProtoField.bytes("wesp.iv", "IV"),
    pad_len = ProtoField.uint8("wesp.pad_len", "Pad Length"),
    icv = ProtoField.bytes("wesp.icv", "ICV"),
}
wesp.fields = field
local wrong = ProtoExpert.new("wesp.wrong", "Header and packet disagree",
    expert.group.MALFORMED, expert.severity.ERROR)
wesp.experts = { wrong }

local ip_protocols, udp_ports = DissectorTable.get("ip.proto"), DissectorTable.get("udp.port")
local esp, esp_or_ike = Dissector.get("esp"), udp_ports:get_dissector(NAT_PORT)

-- Shows an ESP packet that is not encrypted and begins at `esp_at`, and what it carries.
local function readable(tvb, pinfo, root, tree, esp_at)
    local next_header, payload_at, icv_len = tvb(0, 1):uint(), tvb(1, 1):uint(), tvb(2, 1):uint()
    local iv_at = esp_at + ESP_HEADER_LEN
    tree:add(field.spi, tvb(esp_at, 4))
    tree:add(field.sequence, tvb(esp_at + 4, 4))
    if payload_at < iv_at or payload_at + 2 + icv_len > tvb:reported_len() then
        return tree:add_proto_expert_info(wrong)
    end
    if payload_at >= tvb:len() then
        return
    end
    if payload_at > iv_at then
        tree:add(field.iv, tvb(iv_at, payload_at - iv_at))
    end
    -- A capture that keeps only the beginning of each packet lacks the trailer.
    local payload_end = tvb:len()
    if tvb:len() == tvb:reported_len() then
        local pad_len_at = tvb:len() - icv_len - 2
        payload_end = pad_len_at - tvb(pad_len_at, 1):uint()
        if payload_end < payload_at or tvb(pad_len_at + 1, 1):uint() ~= next_header then
            return tree:add_proto_expert_info(wrong)
        end
        tree:add(field.pad_len, tvb(pad_len_at, 1))
        if icv_len > 0 then
            tree:add(field.icv, tvb(pad_len_at + 2, icv_len))
        end
    end
    if payload_end > payload_at then
        ip_protocols:try(next_header, tvb(payload_at, payload_end - payload_at):tvb(), pinfo, root)
    end
end

local function dissect(tvb, pinfo, root)
    pinfo.cols.protocol = "WESP"
    local tree = root:add(wesp, tvb())
    if tvb:len() < HEADER_LEN + PADDING_LEN + ESP_HEADER_LEN then
        return tree:add_proto_expert_info(wrong)
    end
    tree:add(field.next_header, tvb(0, 1))
    tree:add(field.hdr_len, tvb(1, 1))
    tree:add(field.trailer_len, tvb(2, 1))
    local flags = tvb(3, 1)
    tree:add(field.version, flags)
    tree:add(field.encrypted, flags)
    tree:add(field.padded, flags)
    local esp_at = HEADER_LEN + flags:bitfield(3) * PADDING_LEN
    if flags:bitfield(2) == 1 then
        tree:set_len(esp_at)
        esp:call(tvb(esp_at):tvb(), pinfo, root)
    else
        readable(tvb, pinfo, root, tree, esp_at)
    end
end

function wesp.dissector(tvb, pinfo, root)
    dissect(tvb, pinfo, root)
    return tvb:len()
end

function in_udp.dissector(tvb, pinfo, root)
    if tvb:len() <= 4 or tvb(0, 4):uint() ~= PROTOCOL_IDENTIFIER then
        return esp_or_ike:call(tvb, pinfo, root)
    end
    root:add(in_udp, tvb(0, 4))
    dissect(tvb(4):tvb(), pinfo, root)
    return tvb:len()
end

ip_protocols:add(IP_PROTOCOL, wesp)
udp_ports:add(NAT_PORT, in_udp)
