openapi: 3.1.0
info:
  title: OCache HTTP API
  version: "1"
  description: >
    New programs use /v1/objects and /v1/batch. The routes under /v1/cache are those of OCache in Go.
    Any node of a cluster answers for any key.
servers:
  - url: http://localhost:9001
security:
  - {}
  - token: []

paths:
  /v1/objects/{key}:
    parameters:
      - $ref: "#/components/parameters/key"
      - $ref: "#/components/parameters/ifMatch"
      - $ref: "#/components/parameters/ifNoneMatch"
      - $ref: "#/components/parameters/ifUnmodifiedSince"
    get:
      operationId: getObject
      summary: Read a value, or one range of it
      parameters:
        - {name: Range, in: header, schema: {type: string}, example: bytes=0-99}
        - {name: If-Range, in: header, schema: {type: string}}
      responses:
        "200": {$ref: "#/components/responses/value"}
        "206": {$ref: "#/components/responses/value"}
        "304": {description: If-None-Match names the value.}
        "404": {$ref: "#/components/responses/miss"}
        "412": {$ref: "#/components/responses/unmet"}
        "416": {description: The range starts past the end.}
        default: {$ref: "#/components/responses/error"}
    head:
      operationId: headObject
      summary: Read a value's length, type, tag and expiry
      responses:
        "200": {$ref: "#/components/responses/value"}
        "304": {description: If-None-Match names the value.}
        "404": {$ref: "#/components/responses/miss"}
        "412": {$ref: "#/components/responses/unmet"}
        default: {$ref: "#/components/responses/error"}
    put:
      operationId: putObject
      summary: Store the body, its Content-Type and its Content-Encoding
      parameters:
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/ttlHeader"
      requestBody:
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
          "*/*": {schema: {type: string, format: binary}}
      responses:
        "201": {$ref: "#/components/responses/written", description: A condition has shown that the key is new.}
        "204": {$ref: "#/components/responses/written"}
        "412": {$ref: "#/components/responses/unmet"}
        default: {$ref: "#/components/responses/error"}
    patch:
      operationId: setObjectTtl
      summary: Change the TTL
      parameters:
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/ttlHeader"
      responses:
        "204": {$ref: "#/components/responses/written"}
        "404": {$ref: "#/components/responses/miss"}
        "412": {$ref: "#/components/responses/unmet"}
        default: {$ref: "#/components/responses/error"}
    delete:
      operationId: deleteObject
      summary: Delete a value
      responses:
        "204": {description: "The key is gone, or was not there."}
        "412": {$ref: "#/components/responses/unmet"}
        default: {$ref: "#/components/responses/error"}

  /v1/objects:
    get:
      operationId: listObjects
      summary: List keys in bytewise order
      parameters: &list
        - {name: prefix, in: query, schema: {type: string}}
        - {name: start_key, in: query, description: Start after this key., schema: {type: string}}
        - {name: limit, in: query, description: At most 1000 count., schema: {type: integer, format: int32}}
        - {name: continuation_token, in: query, schema: {type: string}}
      responses:
        "200": {$ref: "#/components/responses/keys"}
        default: {$ref: "#/components/responses/error"}
    delete:
      operationId: deleteObjects
      summary: Delete every key with a prefix
      description: Give either prefix or all.
      parameters:
        - {name: prefix, in: query, schema: {type: string, minLength: 1}}
        - {name: all, in: query, description: Delete every key., schema: {type: boolean}}
        - {name: dry_run, in: query, description: Only count., schema: {type: boolean}}
      responses:
        "200":
          description: The number of keys.
          content:
            application/json:
              schema:
                type: object
                required: [deleted]
                properties: {deleted: {type: integer, format: int64}}
        default: {$ref: "#/components/responses/error"}

  /v1/batch/get:
    post:
      operationId: batchGet
      summary: Read up to 1000 values
      requestBody: {$ref: "#/components/requestBodies/keys"}
      responses:
        "200":
          description: One element for each key, in order.
          content:
            application/json:
              schema:
                type: object
                required: [objects]
                properties:
                  objects:
                    type: array
                    items:
                      type: object
                      required: [key, value]
                      properties:
                        key: {type: string}
                        etag: {type: string}
                        value: {type: [string, "null"], contentEncoding: base64, description: Null is a miss.}
        default: {$ref: "#/components/responses/error"}

  /v1/batch/put:
    post:
      operationId: batchPut
      summary: Store up to 1000 values
      requestBody:
        required: true
        description: At most 4 MiB.
        content:
          application/json:
            schema:
              type: object
              required: [objects]
              additionalProperties: false
              properties:
                objects:
                  type: array
                  maxItems: 1000
                  items:
                    type: object
                    required: [key, value]
                    additionalProperties: false
                    properties:
                      key: {type: string}
                      value: {type: string, contentEncoding: base64}
                      ttl: {oneOf: [{type: integer, format: int64, minimum: 1}, {type: string, const: never}]}
                      contentType: {type: string, maxLength: 255}
                      ifMatch: {type: string, description: "One ETag with its quotes, or *."}
                      ifNoneMatch: {type: string, const: "*"}
      responses:
        "200": {$ref: "#/components/responses/results"}
        default: {$ref: "#/components/responses/error"}

  /v1/batch/delete:
    post:
      operationId: batchDelete
      summary: Delete up to 1000 keys
      requestBody: {$ref: "#/components/requestBodies/keys"}
      responses:
        "200": {$ref: "#/components/responses/results"}
        default: {$ref: "#/components/responses/error"}

  /v1/cache/{key}:
    parameters:
      - $ref: "#/components/parameters/key"
    get:
      operationId: cacheGet
      summary: Read a value as lines of JSON, or as bytes if Accept asks for application/octet-stream
      parameters:
        - {name: start, in: query, schema: {type: integer, format: int64}}
        - {name: end, in: query, description: Inclusive., schema: {type: integer, format: int64}}
      responses:
        "200":
          description: One line for each 256 KiB, and none for an empty value.
          content:
            application/json:
              schema:
                type: object
                required: [result]
                properties:
                  result: {type: object, properties: {data: {type: string, contentEncoding: base64}}}
            application/octet-stream: {schema: {type: string, format: binary}}
        default:
          description: An error, also for a miss.
          content:
            application/json:
              schema:
                oneOf:
                  - {type: object, required: [error], properties: {error: {$ref: "#/components/schemas/Error"}}}
                  - $ref: "#/components/schemas/Error"
            text/plain: {schema: {type: string}}
    head:
      operationId: cacheHead
      summary: Read a value's length and tag
      responses:
        "200": {$ref: "#/components/responses/value"}
        default: {$ref: "#/components/responses/error"}
    put:
      operationId: cachePut
      summary: Store a value
      parameters:
        - {name: ttl_seconds, in: query, schema: {type: integer, format: int64}}
      requestBody: {$ref: "#/components/requestBodies/envelope"}
      responses:
        "200": {$ref: "#/components/responses/success"}
        default: {$ref: "#/components/responses/error"}
    post:
      operationId: cachePost
      summary: Store a value
      parameters:
        - {name: ttl_seconds, in: query, schema: {type: integer, format: int64}}
      requestBody: {$ref: "#/components/requestBodies/envelope"}
      responses:
        "200": {$ref: "#/components/responses/success"}
        default: {$ref: "#/components/responses/error"}
    delete:
      operationId: cacheDelete
      summary: Delete a value
      responses:
        "200": {$ref: "#/components/responses/success"}
        default: {$ref: "#/components/responses/error"}

  /v1/cache:
    get:
      operationId: cacheList
      summary: List keys
      parameters: *list
      responses:
        "200": {$ref: "#/components/responses/keys"}
        default: {$ref: "#/components/responses/error"}

  /v1/cache-entries:
    get:
      operationId: cacheListEntries
      summary: List keys with their values
      parameters: *list
      responses:
        "200":
          description: One page. A value over 1 MiB is omitted.
          content:
            application/json:
              schema:
                type: object
                required: [entries, continuationToken, hasMore]
                properties:
                  entries:
                    type: array
                    items:
                      type: object
                      properties:
                        key: {type: string}
                        value: {type: string, contentEncoding: base64}
                        valueLength: {type: string, pattern: "^[0-9]+$"}
                        valueOmitted: {type: boolean}
                  continuationToken: {type: string}
                  hasMore: {type: boolean}
        default: {$ref: "#/components/responses/error"}

  /v1/topology:
    get:
      operationId: getTopology
      summary: The cluster's nodes and ring
      responses:
        "200":
          description: The JSON form of cache.GetTopologyResponse.
          content:
            application/json:
              schema:
                type: object
                properties:
                  topology: {type: [object, "null"]}
                  error: {type: string}
        default: {$ref: "#/components/responses/error"}

components:
  securitySchemes:
    token: {type: http, scheme: bearer}

  parameters:
    key:
      name: key
      in: path
      required: true
      description: UTF-8. Write a slash as %2F; under /v1/objects it may also stay as it is.
      schema: {type: string, minLength: 1}
    ttl:
      name: ttl
      in: query
      description: Seconds, a duration such as 1h30m, or never. A put without a TTL gets the server's default.
      schema: {type: string, pattern: "^([1-9][0-9]*|([0-9.]+(ms|s|m|h|d))+|never)$"}
    ttlHeader:
      name: X-Ttl-Seconds
      in: header
      description: The same as ttl.
      schema: {type: string, pattern: "^([1-9][0-9]*|([0-9.]+(ms|s|m|h|d))+|never)$"}
    ifMatch: {name: If-Match, in: header, schema: {type: string}}
    ifNoneMatch: {name: If-None-Match, in: header, schema: {type: string}}
    ifUnmodifiedSince: {name: If-Unmodified-Since, in: header, schema: {type: string}}

  requestBodies:
    envelope:
      content:
        application/json:
          schema:
            type: object
            properties:
              data: {type: string, contentEncoding: base64}
              ttlSeconds: {type: integer, format: int64}
        application/octet-stream: {schema: {type: string, format: binary}}
    keys:
      required: true
      content:
        application/json:
          schema:
            type: object
            required: [keys]
            additionalProperties: false
            properties:
              keys: {type: array, maxItems: 1000, items: {type: string}}

  responses:
    value:
      description: The bytes, with the Content-Type and Content-Encoding that they were stored with.
      headers:
        ETag: {schema: {type: string}}
        X-Ttl-Seconds: {description: Seconds left. Absent if it never expires., schema: {type: integer}}
        X-Expires-At: {description: Unix time. Absent if it never expires., schema: {type: integer, format: int64}}
      content:
        "*/*": {schema: {type: string, format: binary}}
    written:
      description: Stored.
      headers:
        ETag: {schema: {type: string}}
    keys:
      description: One page.
      content:
        application/json:
          schema:
            type: object
            required: [keys, continuationToken, hasMore]
            properties:
              keys: {type: array, items: {type: string}}
              continuationToken: {type: string}
              hasMore: {type: boolean}
    results:
      description: For each write, in order, the status that a request of its own would get. A batch is not atomic.
      content:
        application/json:
          schema:
            type: object
            required: [results]
            properties:
              results:
                type: array
                items:
                  type: object
                  required: [status]
                  properties:
                    status: {type: integer}
                    etag: {type: string}
                    message: {type: string}
    success:
      description: Done, unless a Go node owns the key and success is false.
      content:
        application/json:
          schema:
            type: object
            required: [success, error]
            properties:
              success: {type: boolean}
              error: {type: string}
    miss:
      description: There is no such key.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    unmet:
      description: A condition does not hold.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    error:
      description: Any other failure. A token that is refused gets plain text.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
        text/plain: {schema: {type: string}}

  schemas:
    Error:
      type: object
      required: [code, message]
      properties:
        code: {type: integer, description: The gRPC status code.}
        message: {type: string}
        details: {type: array, items: {}}
