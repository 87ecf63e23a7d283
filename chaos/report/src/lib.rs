//! The results of drills as JUnit and as an HTML page.
