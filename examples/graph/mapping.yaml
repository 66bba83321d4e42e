# undb import graph --mapping examples/graph/mapping.yaml --create-table
# All fields are described in docs/develop/import-graphs.md.
indexes:
  - {label: Person, property: name}
vertices:
  - file: people.csv
    labels: [Person]
    id: {column: id}
    properties:
      - {name: name}
      - {name: born, type: int}
      - {name: fields, separator: ";"}
  - file: cities.csv # with semicolons and decimal commas, as a German spreadsheet saves it
    labels: [City]
    id: {column: Name, type: text, prefix: "city/"}
    properties:
      - {name: name, column: Name}
      - {name: latitude, column: Breite, type: float-comma}
edges:
  - file: people.csv
    type: LIVED_IN
    from: {column: id}
    to: {column: city, type: text, prefix: "city/"}
  - file: knows.csv
    header: false
    type: KNOWS
    from: {column: 1}
    to: {column: 2}
    properties:
      - {name: since, column: 3, type: int}
