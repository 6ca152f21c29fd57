//! Lifetimes. ipsec.conf gives the end of an SA and a margin; we give the time to rekey.

use super::connection::Conn;
use crate::{NoteKind::Changed, tree::Section, values};

/// The thresholds at which an SA is replaced, in seconds, bytes or packets.
struct Schedule {
    life: u64,
    rekey: u64,
    rand: u64,
}

impl Schedule {
    /// `fuzz` is the percentage by which the margin grows at most.
    fn new(life: u64, margin: u64, fuzz: u64) -> Self {
        // The source does not rekey with such a margin, and loses the SA instead.
        let margin = if margin >= life { life / 10 } else { margin };
        let rekey = life.saturating_sub(margin.max(1));
        let rand = (margin.saturating_mul(fuzz) / 100).min(rekey);
        Self { life, rekey, rand }
    }

    fn write(&self, child: &mut Section, unit: &str) {
        for (key, value) in [
            ("rekey", self.rekey),
            ("life", self.life),
            ("rand", self.rand),
        ] {
            child.imply(&format!("{key}_{unit}"), &value.to_string());
        }
    }
}

pub(super) fn reword(conn: &mut Conn) {
    let common = &mut conn.common;
    let is_libreswan = conn.is_libreswan;
    // The table of keywords has added the defaults, so only a malformed value is missing.
    let mut time = |key| common.take_as(key, values::seconds).unwrap_or_default();
    let ike_life = time("ikelifetime");
    let child_life = time("lifetime");
    let margin = time("margintime");
    let percentage = |text: &str| text.trim_end_matches('%').parse().ok();
    let fuzz = common.take_as("rekeyfuzz", percentage).unwrap_or_default();
    let rekeys = common.take_as("rekey", values::boolean) == Some(true);
    let reauth = common.take_as("reauth", values::boolean);
    volumes(common, &mut conn.child, fuzz);
    if !rekeys {
        conn.connection.imply("rekey_time", "0");
        conn.child.imply("rekey_time", "0");
        // strongSwan then has no lifetimes, whereas Libreswan's SAs expire.
        if is_libreswan {
            conn.child.imply("life_time", &child_life.to_string());
            common.remark(
                Changed,
                "with rekey=no, Child SAs expire, but the IKE SA does not",
            );
        }
        return;
    }
    if (1..=margin).contains(&ike_life.min(child_life)) {
        let why = "the margin is as long as a lifetime, so a tenth of that is used";
        common.remark(Changed, why);
    }
    Schedule::new(child_life, margin, fuzz).write(&mut conn.child, "time");
    let ike = Schedule::new(ike_life, margin, fuzz);
    let renewal = match reauth.unwrap_or_default() {
        true => "reauth_time",
        false => "rekey_time",
    };
    let over = ike.life - ike.rekey;
    for (key, value) in [
        (renewal, ike.rekey),
        ("over_time", over),
        ("rand_time", ike.rand),
    ] {
        conn.connection.imply(key, &value.to_string());
    }
}

fn volumes(common: &mut Section, child: &mut Section, fuzz: u64) {
    for unit in ["bytes", "packets"] {
        let mut amount = |prefix| common.take_as(&format!("{prefix}{unit}"), values::amount);
        let life = amount("life");
        let margin = amount("margin");
        let max = amount("ipsec-max-");
        if let Some(life) = life {
            Schedule::new(life, margin.unwrap_or(life), fuzz).write(child, unit);
        } else if let Some(max) = max {
            // Libreswan rekeys after half of it at the latest.
            Schedule::new(max, max / 2, 12).write(child, unit);
        }
    }
}
