//! The list of tables.

use super::{GET_TABLE, NftFamily, Nftables, REQUEST, SUBSYSTEM, counter::find};
use netlink_packet_core::NLM_F_DUMP;
use std::{ffi::CStr, io};

/// The attribute with a table's name.
const NAME: u16 = 1;

impl Nftables {
    /// Returns the names of a family's tables.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub(crate) fn tables(&mut self, family: NftFamily) -> io::Result<Vec<String>> {
        let kind = SUBSYSTEM << 8 | GET_TABLE;
        let flags = REQUEST | NLM_F_DUMP;
        let mut question = Vec::new();
        self.put(&mut question, kind, flags, family as u8, 0, &[]);
        self.socket.send(&question, 0)?;
        let mut names = Vec::new();
        self.replies(self.sequence, self.sequence, |table| {
            let name = find(table, NAME).and_then(|name| CStr::from_bytes_until_nul(name).ok());
            names.extend(name.map(|name| name.to_string_lossy().into_owned()));
        })?;
        Ok(names)
    }
}
