//! Pure. The list of the rows or keys of a message.

use std::ops::Deref;

/// A list that holds a single item without an allocation, because most messages have only one.
#[derive(Clone, Debug, Eq)]
pub(crate) enum SmallList<T> {
    One(T),
    Any(Vec<T>),
}

impl<T> SmallList<T> {
    /// Converts each item of a slice.
    #[inline]
    pub(crate) fn map_of<'a, S>(items: &'a [S], convert: impl Fn(&'a S) -> T) -> SmallList<T> {
        match items {
            [item] => SmallList::One(convert(item)),
            _ => SmallList::Any(items.iter().map(convert).collect()),
        }
    }

    #[cfg(test)]
    pub(crate) fn into_vec(self) -> Vec<T> {
        match self {
            SmallList::One(item) => vec![item],
            SmallList::Any(items) => items,
        }
    }
}

impl<T> Deref for SmallList<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match self {
            SmallList::One(item) => std::slice::from_ref(item),
            SmallList::Any(items) => items,
        }
    }
}

impl<T: PartialEq> PartialEq for SmallList<T> {
    fn eq(&self, other: &SmallList<T>) -> bool {
        **self == **other
    }
}

impl<T> From<Vec<T>> for SmallList<T> {
    fn from(items: Vec<T>) -> SmallList<T> {
        SmallList::Any(items)
    }
}

impl<T> FromIterator<T> for SmallList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> SmallList<T> {
        SmallList::Any(items.into_iter().collect())
    }
}
