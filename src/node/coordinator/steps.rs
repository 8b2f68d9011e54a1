//! Pure. The queue between the state machine of a read or write and the code that executes its actions.

/// The actions of one state machine, and the events that they have caused at once.
pub(super) struct Steps<A, E> {
    pub actions: Vec<A>,
    executed: usize,
    pub events: Vec<E>,
}

/// Keeps a [`Steps`] between requests, so that they need not allocate one.
pub(super) struct SpareSteps<A, E>(Option<Box<Steps<A, E>>>);

impl<A: Copy, E> Steps<A, E> {
    /// Returns the next action. The events are passed to `on` only after all earlier actions have been executed.
    #[inline]
    pub(super) fn next(&mut self, mut on: impl FnMut(E, &mut Vec<A>)) -> Option<A> {
        if self.executed == self.actions.len() && !self.events.is_empty() {
            self.events.reverse();
            while let Some(event) = self.events.pop() {
                on(event, &mut self.actions);
            }
        }
        let action = *self.actions.get(self.executed)?;
        self.executed += 1;
        Some(action)
    }
}

impl<A, E> SpareSteps<A, E> {
    pub(super) const NONE: Self = SpareSteps(None);

    /// Returns an empty queue. It is a new one if the spare is in use, as when an answer starts another request.
    #[inline]
    pub(super) fn take(&mut self) -> Box<Steps<A, E>> {
        self.0.take().unwrap_or_else(|| Box::new(Steps { actions: Vec::new(), executed: 0, events: Vec::new() }))
    }

    #[inline]
    pub(super) fn put_back(&mut self, mut steps: Box<Steps<A, E>>) {
        steps.actions.clear();
        steps.executed = 0;
        steps.events.clear();
        self.0.get_or_insert(steps);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_follow_the_actions_and_never_reach_the_next_request() {
        let mut spare = SpareSteps::NONE;
        let echo = |event: u8, out: &mut Vec<u8>| out.push(event);
        let mut steps = spare.take();
        steps.actions.push(1);
        steps.events.extend([2, 3]);
        assert_eq!((steps.next(echo), steps.events.len()), (Some(1), 2));
        assert_eq!(steps.next(echo), Some(2));
        steps.events.push(4);
        spare.put_back(steps);
        let mut steps = spare.take();
        steps.actions.push(5);
        assert_eq!([steps.next(echo), steps.next(echo)], [Some(5), None]);
    }
}
