# The endpoint that serves this description.
paths:
  /v1/openapi.json:
    get:
      tags: [This document]
      operationId: readOpenApiDocument
      summary: Read the OpenAPI document
      description: >-
        Returns the description of this agent's API in OpenAPI 3.1, from which you can generate a
        client. It contains nothing about your cluster.
      responses:
        '200':
          description: The document.
          content:
            application/json: {schema: {type: object}}
