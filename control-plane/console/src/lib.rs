//! The planner process: usage history and the web console.
