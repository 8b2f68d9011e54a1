//! Reads of the past over any displaced rows. This is a submodule of the reader, which is private to the store.

use std::cell::RefCell;
use std::rc::Rc;

use super::Reader;
use crate::base::history::{PastView, Selection};
use crate::base::record::Row;
use crate::base::scan::{Direction, Projection, ScanRange};
use crate::base::version::Version;
use crate::store::Store;
use crate::store::memtable::Memtable;

impl Store {
    /// Takes `rows` as the content of a history table, and reads them in every way.
    pub(crate) async fn read_as_history(&self, rows: impl Iterator<Item = Row<'_>>) {
        let mut displaced = Memtable::default();
        for row in rows {
            displaced.insert(row.key, row.entry, false, 0);
        }
        self.state.borrow().active.borrow_mut().displaced = Some(Rc::new(RefCell::new(displaced)));
        let key = Some(b"ka"[..].into());
        let ranges = [
            ScanRange::default(),
            ScanRange { direction: Direction::Reverse, projection: Projection::Sizes, ..ScanRange::default() },
            ScanRange { after: key.clone(), projection: Projection::Keys, ..ScanRange::default() },
            ScanRange { from: key.clone(), to: key, ..ScanRange::default() },
        ];
        for range in &ranges {
            for selection in [Selection::State, Selection::Record { attempt: 3 }] {
                let view = PastView { at: Version::end_of_ms(1), selection };
                let reader = Reader { store: self, range, view, needed_until_ms: 1, rows_max: 8, bytes_max: 1 << 20 };
                let page = reader.read().await.expect("no file is read");
                assert!(page.rows.len() <= reader.rows_max);
            }
        }
    }
}
