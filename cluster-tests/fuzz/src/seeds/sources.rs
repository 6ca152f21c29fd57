//! Seeds for the importer: the sources in its tests, with the files that they may need.

use crate::import::SECRET;
use std::{fs, io, path::Path};

const STRONGSWAN_CONF: &str = "charon { plugins { eap-radius { secret = s\n filter_id = yes
 dae { enable = yes\n secret = d } servers { a { address = 10.1.0.1 } } } } }";

const SWANCTL: &str = "include more.conf
connections { a { pools = p\n local { certs = own.pem } remote { auth = eap-radius\n groups = g }
 children { c { local_ts = 10.1.0.0/16 } } } }
pools { p { addrs = 10.9.0.0/24\n dns = 10.1.0.53 } }
authorities { ca { cacert = /etc/x509ca/ca.pem\n crl_uris = http://crl.test/a } }";

const IPSEC_CONF: &str = "ca ca\n cacert=ca.pem\n auto=add
conn a\n left=192.0.2.2\n leftcert=own.pem\n right=%any\n rightauth=eap-mschapv2
 rightsourceip=10.9.0.0/24\n auto=add\n";

pub(super) fn all(root: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut sources = vec![SWANCTL.to_owned(), IPSEC_CONF.to_owned()];
    for entry in fs::read_dir(root.join("../../node/tools/import/tests/formats"))? {
        let text = fs::read_to_string(entry?.path()).unwrap_or_default();
        let quoted = text.split("r#\"").skip(1);
        let quoted = quoted.filter_map(|rest| Some(rest.split_once("\"#")?.0.to_owned()));
        sources.extend(quoted.filter(|source| source.contains('\n')));
    }
    let secrets = format!(": PSK \"{SECRET} of some length\"\n: ECDSA own.key\nu : EAP \"p\"\n");
    let more = format!("secrets {{ ike-a {{ secret = \"{SECRET} of some length\" }} }}");
    let mut seeds = Vec::new();
    for source in sources {
        // The numbers are places in `FORMATS`.
        let (formats, others) = match source.contains("conn ") {
            true => (1..4_u8, [&secrets, STRONGSWAN_CONF, ""]),
            false => (0..1, ["", STRONGSWAN_CONF, &more]),
        };
        let text = format!("{source}\0{}", others.join("\0"));
        seeds.extend(formats.map(|format| [&[format], text.as_bytes()].concat()));
    }
    Ok(seeds)
}
