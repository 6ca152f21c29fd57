//! The Child SAs whose packets arrive through another member.

use super::Directory;
use evergate_sync::Mutex;
use std::{collections::HashMap, num::NonZeroU16, time::Instant};
use tokio::sync::Notify;

/// The member that relayed a datagram; see [`Directory::via`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Via(NonZeroU16);

impl Via {
    /// A number for the way of a packet; zero if the packet came directly.
    pub(crate) fn number(via: Option<Self>) -> u16 {
        via.map_or(0, |via| via.0.get())
    }
}

/// A Child SA whose authentic packets all arrive through one other member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detour {
    /// The SA's inbound SPI.
    pub spi_in: u32,
    /// The name of the member that relays the packets.
    pub member: String,
    /// The time of the first of these packets.
    pub since: Instant,
}

#[derive(Default)]
pub(super) struct Arrivals {
    known: Mutex<Known>,
    began: Notify,
}

#[derive(Default)]
struct Known {
    /// The members that have relayed packets. A [`Via`] is a position, counted from one.
    members: Vec<String>,
    /// At most one for each installed Child SA.
    detours: HashMap<u32, (Via, Instant)>,
}

impl Known {
    fn detour(&self, spi_in: u32) -> Option<Detour> {
        let (via, since) = *self.detours.get(&spi_in)?;
        let member = self.members.get(usize::from(via.0.get()) - 1)?.clone();
        Some(Detour {
            spi_in,
            member,
            since,
        })
    }
}

impl Directory {
    /// Returns the tag for datagrams from the member of this name; `None` after 65,535 names.
    pub fn via(&self, member: &str) -> Option<Via> {
        let members = &mut self.arrivals.known.lock().members;
        let index = members.iter().position(|name| name == member);
        let number = u16::try_from(index.unwrap_or(members.len()) + 1).ok()?;
        if index.is_none() {
            members.push(member.to_owned());
        }
        NonZeroU16::new(number).map(Via)
    }

    /// Notes that the authentic packets of a Child SA now arrive through another member, or
    /// directly. A plane also calls this with `None` when it removes the SA.
    pub fn note_arrival(&self, spi_in: u32, via: Option<Via>) {
        let detours = &mut self.arrivals.known.lock().detours;
        match via {
            Some(via) => {
                detours.insert(spi_in, (via, Instant::now()));
                self.arrivals.began.notify_one();
            }
            None => drop(detours.remove(&spi_in)),
        }
    }

    /// The detours of the installed Child SAs, ordered by SPI.
    pub fn detours(&self) -> Vec<Detour> {
        let known = self.arrivals.known.lock();
        let all = known.detours.keys().filter_map(|spi| known.detour(*spi));
        let mut all: Vec<Detour> = all.collect();
        drop(known);
        all.sort_unstable_by_key(|detour| detour.spi_in);
        all
    }

    /// Returns the number of [`Directory::detours`], without listing them.
    pub fn detour_count(&self) -> usize {
        self.arrivals.known.lock().detours.len()
    }

    /// The detour of one Child SA.
    pub fn detour_of(&self, spi_in: u32) -> Option<Detour> {
        self.arrivals.known.lock().detour(spi_in)
    }

    /// Resolves once a detour has begun since the last call. Only one task may wait at a time.
    pub async fn detour_began(&self) {
        self.arrivals.began.notified().await;
    }
}
