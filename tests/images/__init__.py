"""Images of stored data: README.md says what they hold, and how to add one."""
