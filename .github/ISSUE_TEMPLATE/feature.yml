name: Feature
description: You want to do something that Quipu cannot do, or makes hard.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What do you want to do?
      description: Describe your system and its problem, with sizes and rates if they matter.
    validations:
      required: true

  - type: textarea
    id: today
    attributes:
      label: What do you do today?
      description: Say what you have tried, and why it is not enough.

  - type: textarea
    id: proposal
    attributes:
      label: How could it work?
      description: Show the command or the call that you would like to write. If another system solves this well, name it.
