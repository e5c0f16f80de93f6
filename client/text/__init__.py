"""Records as text: lines, JSON and CSV. The command line and the console read and write them alike."""
