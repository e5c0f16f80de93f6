"""What the commands of several subjects share: options, output, and the terminal. It has no commands."""
