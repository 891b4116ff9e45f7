# Muting a known problem for a while.
paths:
  /v1/status/mutes:
    get:
      tags: [Diagnosis]
      operationId: listMutes
      summary: List the mutes
      description: Returns the mutes that are in force in a datacenter, ordered by ID.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The mutes.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/Mute'}}
        '400': {$ref: '#/components/responses/BadRequest'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/ServerError'}
  /v1/status/mute:
    put:
      tags: [Diagnosis]
      operationId: muteProblem
      summary: Mute a problem
      description: >-
        Mutes a problem, or all problems of a kind, and replaces an earlier mute with the same ID.
        A muted problem stays in the list of problems, but does not affect its `Status`.
      parameters:
        - name: id
          in: query
          required: true
          description: The ID of a problem, or a kind of problem.
          schema: {type: string}
          example: service-failing/web
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Reason, Duration]
              properties:
                Reason: {type: string, description: One line of at most 256 bytes.}
                Duration: {type: string, description: A duration from `1s` to `720h`.}
            example: {Reason: the disk is being replaced, Duration: 2h}
      responses:
        '200':
          description: The mute.
          content:
            application/json: {schema: {$ref: '#/components/schemas/Mute'}}
        '400': {$ref: '#/components/responses/BadRequest'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '500': {$ref: '#/components/responses/ServerError'}
        '501': {$ref: '#/components/responses/NotImplemented'}
    delete:
      tags: [Diagnosis]
      operationId: unmuteProblem
      summary: End a mute
      description: Ends a mute before its time.
      parameters:
        - name: id
          in: query
          required: true
          description: The ID of the mute.
          schema: {type: string}
          example: service-failing/web
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: True if the mute was in force.
          content:
            application/json: {schema: {type: boolean}}
        '400': {$ref: '#/components/responses/BadRequest'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/ServerError'}
        '501': {$ref: '#/components/responses/NotImplemented'}
components:
  schemas:
    Mute:
      type: object
      description: A mute of a problem, or of a kind of problem.
      required: [ID, Reason, Since, Until, By, WarningsOnly]
      properties:
        ID: {type: string, description: 'The ID of a problem, or a kind of problem.'}
        Reason: {type: string, description: Why the problem is muted.}
        Since: {type: string, format: date-time, description: When the mute was set.}
        Until: {type: string, format: date-time, description: When the mute ends.}
        By:
          type: string
          description: >-
            The accessor ID of the token that set the mute. Without access control, the address
            of the client.
        WarningsOnly:
          type: boolean
          description: >-
            True if the problem was a warning when it was muted. The mute then does not apply
            while the problem is critical.
