//! A system clock that a drill moves, for members and for strongSwan.

use crate::Result;
use crate::hosts::Hosts;
use crate::lab::Lab;
use crate::process::run;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DAY: u64 = 86_400;

/// The library that shifts the clock, and its file with the shift.
#[derive(Debug)]
pub struct Calendar {
    library: String,
    days: String,
}

impl Calendar {
    /// Compiles the library. The clock is not shifted yet.
    pub fn new(lab: &Lab) -> Result<Self> {
        let [source, library, days] = ["calendar.c", "calendar.so", "days"]
            .map(|name| lab.dir().join(name).display().to_string());
        fs::write(&source, include_str!("calendar.c"))?;
        fs::write(&days, "0")?;
        run(&["cc", "-shared", "-fPIC", "-o", &library, &source])?;
        Ok(Self { library, days })
    }

    /// The environment of a process that goes by this calendar.
    #[must_use]
    pub fn environment(&self) -> [(&'static str, &str); 2] {
        [("LD_PRELOAD", &self.library), ("CALENDAR_DAYS", &self.days)]
    }

    /// Puts the calendar this many days after the machine's.
    pub fn set(&self, days: i32) -> Result<()> {
        let file = File::options().write(true).open(&self.days)?;
        Ok(file.write_all_at(format!("{days:8}").as_bytes(), 0)?)
    }

    /// Puts the calendar on this day, counted from 1970.
    pub fn set_day(&self, day: u64) -> Result<()> {
        let today = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / DAY;
        self.set(i32::try_from(day)? - i32::try_from(today)?)
    }

    /// The present time by this calendar, since 1970.
    pub fn now(&self) -> Result<Duration> {
        let days: i32 = fs::read_to_string(&self.days)?.trim().parse()?;
        let shift = Duration::from_secs(DAY) * days.unsigned_abs();
        let real = SystemTime::now().duration_since(UNIX_EPOCH)?;
        Ok(if days < 0 { real - shift } else { real + shift })
    }

    /// Gives a container a calendar of its own, with the present date of this one.
    pub fn install(&self, hosts: &mut Hosts, name: &str) -> Result<()> {
        run(&[
            "cp",
            &self.library,
            &self.days,
            &hosts.home(name)?.display().to_string(),
        ])?;
        hosts
            .run(
                name,
                "install -m 755 calendar.so days /opt; echo /opt/calendar.so >/etc/ld.so.preload",
            )
            .map(drop)
    }

    /// Like [`Self::set`], for the calendar of a container.
    pub fn set_on(hosts: &mut Hosts, name: &str, days: i32) -> Result<()> {
        hosts
            .run(name, &format!("printf %8d {days} 1<>/opt/days"))
            .map(drop)
    }
}
